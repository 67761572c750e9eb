%% The Erlang nodes of bench/run node. The client takes the commands of node_lunode.lua.
-module(node_erlang).
-behaviour(gen_server).
-export([server/0, client/1, init/1, handle_call/3, handle_cast/2, handle_info/2]).

server() -> {ok, _} = gen_server:start({local, echo}, ?MODULE, 0, []).

init(Count) -> {ok, Count}.
handle_call({echo, Text}, _, Count) -> {reply, Text, Count};
handle_call(pid, _, Count) -> {reply, self(), Count};
handle_call(received, _, Count) -> {reply, Count, Count}.
handle_cast(_, Count) -> {noreply, Count}.
handle_info(_, Count) -> {noreply, Count + 1}.

client([Port]) ->
    Options = [binary, {packet, line}, {active, false}, {ip, {127, 0, 0, 1}}],
    {ok, Listener} = gen_tcp:listen(list_to_integer(Port), Options),
    accept(Listener).

accept(Listener) ->
    {ok, Socket} = gen_tcp:accept(Listener),
    [_, _, Kind, _, Depth, _, Text] = [string:trim(element(2, gen_tcp:recv(Socket, 0))) || _ <- lists:seq(1, 7)],
    {Began, Count} = {now_us(), binary_to_integer(Text)},
    Server = gen_server:call({echo, 'server@127.0.0.1'}, pid),
    {P50, P99} = load(Server, Kind, binary_to_integer(Depth), Count, binary:copy(<<"x">>, 64)),
    ok = gen_tcp:send(Socket, io_lib:format("+~b ~b ~b\r\n", [Count * 1000000 div (now_us() - Began), P50, P99])),
    gen_tcp:close(Socket),
    accept(Listener).

now_us() -> erlang:monotonic_time(microsecond).

load(Server, <<"write">>, _, Count, Text) ->
    Expected = gen_server:call(Server, received) + Count,
    write(Server, Count, Text),
    Expected = gen_server:call(Server, received, 60000),
    {0, 0};
load(Server, <<"call">>, Depth, Count, Text) ->
    Parent = self(),
    Work = fun() -> Parent ! {self(), call(Server, Count div Depth, Text, [])} end,
    Workers = [spawn_link(Work) || _ <- lists:seq(1, Depth)],
    Times = lists:sort(lists:append([receive {Worker, List} -> List end || Worker <- Workers])),
    {lists:nth((length(Times) + 1) div 2, Times), lists:nth(ceil(length(Times) * 0.99), Times)}.

write(_, 0, _) -> ok;
write(Server, Left, Text) -> Server ! Text, write(Server, Left - 1, Text).

call(_, 0, _, Times) -> Times;
call(Server, Left, Text, Times) when Left rem 64 =:= 1 ->
    Began = now_us(),
    Text = gen_server:call(Server, {echo, Text}),
    call(Server, Left - 1, Text, [now_us() - Began | Times]);
call(Server, Left, Text, Times) ->
    Text = gen_server:call(Server, {echo, Text}),
    call(Server, Left - 1, Text, Times).
