"""What each event of the log means. The manual adds its level, from the calls."""

from typing import Final

MEANINGS: Final = {
    # Processes.
    "ActorStarted": "A process has started.",
    "Listening": "A gateway accepts clients.",
    "DirectoryChanged": "The list of processes and their addresses has changed.",
    "ClusterStopping": "The cluster was told to stop.",
    "StartFailed": "A process cannot start.",
    "ActorFailed": "Ray cannot create a process.",
    "ActorSilent": "A process does not answer the supervisor.",
    "ActorGone": "A process no longer exists, and is created again.",
    "ActorMoved": "A process restarts elsewhere, because its machine is lost or about to end.",
    "ActorStalled": "A process is ended, because it hangs or has not started.",
    "ReleaseTakenBack": "A node of a new release has not started, so the one before runs again.",
    "MachineAvoided": "A machine gets no node, because none could start there.",
    "SuccessorOrdered": "The supervisor is replaced, to resize a pool or to leave its machine.",
    "SuccessorFailed": "Its successor has not started, so it goes on, and tries again.",
    "ClientsLevelled": "A gateway sends some clients to their homes, or to emptier gateways.",
    "HomesUnreachable": "The public URL leads to no particular gateway, so homes do nothing.",
    "MachineBroken": "A process exits because its state is corrupt. Report this as a bug.",
    "TaskFailed": "A process exits because of an unexpected error. Report this as a bug.",
    # Operators.
    "ChangeStep": "Scaling or a rolling restart proceeds.",
    "ChangeFinished": "That change is complete.",
    "ChangeHalted": "That change cannot go on.",
    "MachineRemoved": "A machine was removed, by an operator or because its lease ran out.",
    "FaultsInjected": "An operator has injected faults.",
    "FaultsHealed": "An operator has healed them.",
    "InquiryFailed": "A process could not answer an operator's question.",
    # Troubles of `presence status`.
    "ZoneSilent": "Another zone is out of contact.",
    "ZoneBack": "It is heard again.",
    "MachineSilent": "A machine is out of contact.",
    "MachineBack": "It is heard again.",
    "RaySilent": "Ray's control service does not answer.",
    "RayBack": "It answers again.",
    "ClockOff": "A peer's clock differs too much.",
    "ClockBack": "It agrees again.",
    # Links.
    "LinkOpened": "A link to a peer has opened.",
    "LinkClosed": "It has closed.",
    "LinkRefused": "A link to or from a peer has failed.",
    "SeedRefused": "A link to an address of `--join` has failed.",
    "FrameRefused": "A peer has sent a damaged frame.",
    "MessageRefused": "A peer has sent what it may not write. A few are normal in a network fault.",
    "DeltaRefused": "A peer's clock or secret is wrong. It counts as cut off, and users who move "
    "to it appear to leave.",
    "CertificateLoaded": "New TLS files are in use.",
    "CertificateRefused": "New TLS files are unfit, so the previous ones stay in use.",
    # Clients and apps.
    "TriggersUnposted": "A worker without a webhook has found stored triggers, and keeps them.",
    "ClientRefused": "Clients were refused, mostly with an error of the protocol. The codes "
    "`forbidden_origin` and `forbidden_host` refuse a page, and `too_slow`, `no_hello` and "
    "`bad_websocket` close a connection. A code that correct clients get too has the level info.",
    "RefusalUnhandled": "In your own program: a Python client was refused, and nothing reads the "
    "event.",
    "LimitReached": "A user or an address has reached a limit of abuse.",
    "AcceptPaused": "A gateway lacks descriptors or memory for new connections.",
    "PoolPortFailed": "A ready gateway cannot listen on the pool's port, and keeps trying.",
    "KeysNotLoaded": "Public keys could not be fetched or read.",
    "NoUsableKeys": "None of the public keys is usable.",
    "NoticeRefused": "The receiver has not accepted a webhook.",
    "ProxyIgnored": "A proxy variable names no HTTP proxy.",
    # Files.
    "DiskFailed": "A worker cannot save.",
    "DiskSlow": "A write takes over 5 s.",
    "DiskRecovered": "The worker can save again.",
    "DiskJobFailed": "Saving has raised an unexpected error. Report this as a bug.",
    "DiskIncident": "A worker's file was damaged or deleted.",
    "FileLeftBehind": "The file of a worker that has moved stays on its old machine for now.",
    "FileHandedOver": "The records of such a file are saved elsewhere, and it is deleted.",
    "BackupWritten": "The service has written a backup.",
    "BackupRestored": "Shards have taken their records from the backup of the last stop.",
    "BackupsFailed": "The folder or bucket of `--backups` is out of reach, slow, or refuses.",
    "BackupsUnavailable": "The state folder of `presence serve` cannot hold the socket that "
    "`presence backup` needs.",
    # Metrics, and the log itself.
    "MetricsPortInUse": "The metrics have moved to a free port.",
    "RayMetricsFailed": "The metrics have not reached Ray.",
    "LibraryMessage": "A library has logged something.",
    "LinesLost": "Lines of the log were dropped.",
}
