# A node of the Phoenix baseline: an endpoint, a channel and `Phoenix.Presence`, on loopback.
#
#   elixir --erl "-nocookie -epmd_module Elixir.Bench.Ports" phoenix_presence.exs \
#     --cookie-file FILE [--peer-port PORT] [--broadcast-period MS]
#
# The first node of a pair starts without `--peer-port`, and the second with the first's.
# Prints "node: ready" and its ports and versions as JSON, and exits at the end of its input.
# Written for Phoenix 1.8.9 on Elixir 1.19.5.
# The packages come from ERL_LIBS. If one is absent, it prints "node: missing NAME" and exits.

{options, []} =
  OptionParser.parse!(System.argv(),
    strict: [cookie_file: :string, peer_port: :integer, broadcast_period: :integer]
  )

# Logs go to the error stream, because the benchmark stops reading the output after "ready".
Logger.configure(level: :warning)
:logger.remove_handler(:default)
:logger.add_handler(:default, :logger_std_h, %{config: %{type: :standard_error}})

packages = [:phoenix, :phoenix_pubsub, :bandit, :jason]

for package <- packages, :code.lib_dir(package) == {:error, :bad_name} do
  IO.puts("node: missing #{package}")
  System.halt(1)
end

Application.put_all_env(
  kernel: [inet_dist_use_interface: {127, 0, 0, 1}],
  phoenix: [json_library: Jason, logger: false],
  bench: [
    {:peer_port, options[:peer_port]},
    {Bench.Endpoint,
     adapter: Bandit.PhoenixAdapter,
     http: [ip: {127, 0, 0, 1}, port: 0],
     pubsub_server: Bench.PubSub,
     server: true}
  ]
)

defmodule Bench.Ports do
  @moduledoc "Replaces epmd, a daemon that would outlive the nodes. Only one port is looked up."

  def start_link, do: :ignore

  def register_node(_name, port, _family) do
    Application.put_env(:bench, :own_port, port)
    {:ok, -1}
  end

  def address_please(_name, _host, _family), do: {:ok, {127, 0, 0, 1}}

  def port_please(_name, _address), do: {:port, Application.fetch_env!(:bench, :peer_port), 6}

  def names(_host), do: {:error, :address}
end

defmodule Bench.Presence do
  use Phoenix.Presence, otp_app: :bench, pubsub_server: Bench.PubSub
end

defmodule Bench.RoomChannel do
  use Phoenix.Channel, log_join: false, log_handle_in: false

  alias Bench.Presence

  @impl true
  def join("room:" <> _name, %{"meta" => meta}, socket) do
    send(self(), {:after_join, meta})
    {:ok, socket}
  end

  @impl true
  def handle_info({:after_join, meta}, socket) do
    {:ok, _ref} = Presence.track(socket, socket.assigns.user, meta)
    push(socket, "presence_state", Presence.list(socket))
    # Frees the garbage of the state at once. Otherwise it would count as memory per connection.
    send(socket.transport_pid, :garbage_collect)
    {:noreply, socket, :hibernate}
  end

  @impl true
  def handle_in("track", meta, socket) do
    {:ok, _ref} = Presence.update(socket, socket.assigns.user, meta)
    {:noreply, socket}
  end
end

defmodule Bench.UserSocket do
  use Phoenix.Socket, log: false

  channel "room:*", Bench.RoomChannel

  @impl true
  def connect(%{"token" => "dev:" <> user}, socket), do: {:ok, assign(socket, :user, user)}
  def connect(_params, _socket), do: :error

  @impl true
  def id(_socket), do: nil
end

defmodule Bench.Endpoint do
  use Phoenix.Endpoint, otp_app: :bench

  socket "/socket", Bench.UserSocket, websocket: true, longpoll: false
end

# Mix consolidates protocols in a project, but a script must do so itself. Otherwise every call of
# a protocol would search for its implementation.
paths = :code.get_path()

for protocol <- Protocol.extract_protocols(paths) do
  {:ok, binary} = Protocol.consolidate(protocol, Protocol.extract_impls(protocol, paths))
  :code.purge(protocol)
  {:module, _} = :code.load_binary(protocol, ~c"consolidated", binary)
end

cookie = String.to_atom(File.read!(options[:cookie_file]))
name = if options[:peer_port], do: :"second@127.0.0.1", else: :"first@127.0.0.1"
{:ok, _} = :net_kernel.start([name, :longnames])
Node.set_cookie(cookie)
if options[:peer_port], do: true = Node.connect(:"first@127.0.0.1")

# The tracker counts silence in periods. With a shorter period, keep the default 15 s between idle
# heartbeats, and so the 30 s after which a node is down.
tracker =
  case options[:broadcast_period] do
    nil -> []
    period -> [broadcast_period: period, max_silent_periods: div(15_000, period)]
  end

{:ok, _} = Application.ensure_all_started(packages)
children = [{Phoenix.PubSub, name: Bench.PubSub}, {Bench.Presence, tracker}, Bench.Endpoint]
{:ok, _} = Supervisor.start_link(children, strategy: :one_for_one)
{:ok, {_address, port}} = Bench.Endpoint.server_info(:http)

versions =
  Map.new(packages, &{&1, to_string(Application.spec(&1, :vsn))})
  |> Map.merge(%{"Elixir" => System.version(), "Erlang/OTP" => System.otp_release()})

peer_port = Application.fetch_env!(:bench, :own_port)
IO.puts("node: ready " <> Jason.encode!(%{port: port, peer_port: peer_port, versions: versions}))
IO.read(:eof)
