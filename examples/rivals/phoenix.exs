# The server of phoenix.mjs. As with Phoenix channels, each connection is a process, and is tracked.
# It speaks the lines of lib/wire.mjs, and like lib/records.mjs counts each device's newest epoch.
defmodule Rival.Tracker do
  use Phoenix.Tracker

  def init(_), do: {:ok, %{}}

  # An update is a leave and a join, and `list` can fall between them. A diff has both.
  def handle_diff(%{"users" => {joins, leaves}}, entries) do
    joined = Map.new(joins, fn {user, meta} -> {meta.phx_ref, {user, meta.device}} end)
    entries = entries |> Map.merge(joined) |> Map.drop(for {_, meta} <- leaves, do: meta.phx_ref)
    Agent.update(Rival.Entries, fn _ -> Map.values(entries) end)
    Phoenix.PubSub.local_broadcast(Rival.PubSub, "watchers", :changed)
    {:ok, entries}
  end

  def handle_diff(_, entries), do: {:ok, entries}
end

defmodule Rival do
  alias Phoenix.Tracker

  @ranks ~w(offline away online dnd)
  @pulse_ms 1_000
  @options [:binary, packet: :line, active: false, nodelay: true, reuseaddr: true, backlog: 1_024]

  def listen(port, serve) do
    {:ok, listener} = :gen_tcp.listen(port, @options)

    Task.start_link(fn ->
      for {:ok, socket} <- Stream.repeatedly(fn -> :gen_tcp.accept(listener) end) do
        Task.start(fn -> serve.(socket) end)
      end
    end)
  end

  # The process outlives its socket by the grace period, so a device can move without a leave.
  def serve_device(socket, grace_ms) do
    for line <- lines(socket) do
      meta = {number(line["device"]), number(line["epoch"]), line["status"]}
      entry = [Rival.Tracker, self(), "users", number(line["user"]), %{device: meta}]

      with {:error, :nopresence} <- apply(Tracker, :update, entry) do
        {:ok, _} = apply(Tracker, :track, entry)
        :gen_tcp.send(socket, ~s({"served":true}\n))
      end
    end

    :gen_tcp.close(socket)
    Process.sleep(grace_ms)
  end

  def serve_watcher(socket) do
    Phoenix.PubSub.subscribe(Rival.PubSub, "watchers")
    for line <- Enum.take(lines(socket), 1), do: show(socket, 0..(number(line["users"]) - 1), %{})
  end

  defp show(socket, users, before) do
    listed = Rival.Entries |> Agent.get(& &1) |> Enum.group_by(&elem(&1, 0), &elem(&1, 1))
    shown = Map.new(users, &{&1, status(Map.get(listed, &1, []))})

    changes =
      for {user, status} <- shown, before[user] != status do
        ~s({"user":#{user},"shown":"#{status}","why":"the tracker listed no device with a higher status"})
      end

    with :ok <- :gen_tcp.send(socket, "[#{Enum.join(changes, ",")}]\n") do
      await_changes(@pulse_ms)
      show(socket, users, shown)
    end
  end

  defp await_changes(ms) do
    receive do
      :changed -> await_changes(0)
    after
      ms -> :ok
    end
  end

  defp status(connections) do
    newest = connections |> Enum.sort() |> Map.new(fn {device, _epoch, status} -> {device, status} end)
    Enum.max_by(["offline" | Map.values(newest)], fn status -> Enum.find_index(@ranks, &(&1 == status)) end)
  end

  # The driver's lines are flat, and Elixir has had a JSON parser only since 1.18.
  defp lines(socket) do
    Stream.repeatedly(fn -> :gen_tcp.recv(socket, 0) end)
    |> Stream.take_while(&match?({:ok, _}, &1))
    |> Stream.map(fn {:ok, line} -> Map.new(Regex.scan(~r/"(\w+)":"?(\w+)/, line), fn [_, key, value] -> {key, value} end) end)
  end

  def number(text), do: String.to_integer(text)
end

{times, addresses} = Enum.split(System.argv(), 3)
[down_ms, period_ms, grace_ms] = Enum.map(times, &Rival.number/1)
# Standard output belongs to the harness.
Logger.configure(level: :none)
{:ok, _} = Application.ensure_all_started(:phoenix_pubsub)

tracker = [name: Rival.Tracker, pubsub_server: Rival.PubSub, down_period: down_ms, broadcast_period: period_ms]
{:ok, _} = Supervisor.start_link([{Phoenix.PubSub, name: Rival.PubSub}], strategy: :one_for_one)
{:ok, _} = Agent.start_link(fn -> [] end, name: Rival.Entries)
{:ok, _} = Phoenix.Tracker.start_link(Rival.Tracker, [], tracker)

# Erlang does not dial a lost node again, so a clustering library does.
for address <- addresses, do: :timer.apply_interval(1_000, Node, :connect, [:"rival@#{address}"])
Rival.listen(4000, &Rival.serve_device(&1, grace_ms))
Rival.listen(4001, &Rival.serve_watcher/1)
Enum.find(Stream.interval(100), fn _ -> length(Node.list()) == length(addresses) - 1 end)

version = "phoenix_pubsub #{Application.spec(:phoenix_pubsub, :vsn)} on OTP #{System.otp_release()}"
IO.puts(~s({"ready":true,"version":"#{version}, which drops a node that is silent for #{div(down_ms, 1_000)} s"}))
Process.sleep(:infinity)
