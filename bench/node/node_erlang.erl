%% The Erlang nodes of the row `call` of bench/turns. The client takes the command "call 1 COUNT" of node_lunode.lua.
-module(node_erlang).
-behaviour(gen_server).
-export([server/0, client/1, init/1, handle_call/3, handle_cast/2]).

server() -> {ok, _} = gen_server:start({local, echo}, ?MODULE, none, []).

init(State) -> {ok, State}.
handle_call({echo, Text}, _, State) -> {reply, Text, State};
handle_call(pid, _, State) -> {reply, self(), State}.
handle_cast(_, State) -> {noreply, State}.

client([Port]) ->
    Options = [binary, {packet, line}, {active, false}, {ip, {127, 0, 0, 1}}],
    {ok, Listener} = gen_tcp:listen(list_to_integer(Port), Options),
    {ok, Socket} = gen_tcp:accept(Listener),
    serve(Socket, gen_server:call({echo, 'server@127.0.0.1'}, pid)).

serve(Socket, Server) ->
    {ok, <<"call 1 ", Count/binary>>} = gen_tcp:recv(Socket, 0),
    call(Server, binary_to_integer(string:trim(Count)), binary:copy(<<"x">>, 64)),
    ok = gen_tcp:send(Socket, "+OK\r\n"),
    serve(Socket, Server).

call(_, 0, _) -> ok;
call(Server, Left, Text) ->
    Text = gen_server:call(Server, {echo, Text}),
    call(Server, Left - 1, Text).
