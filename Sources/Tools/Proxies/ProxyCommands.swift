// The two proxies that run in front of a cluster. etcd calls its TCP proxy `gateway`, so the subcommand has that name.

package enum ProxyCommands {
    /// `words` must begin with `gateway` or `grpc-proxy`.
    package static func run(_ words: [String], calledAs program: String) -> Int32 {
        words.first == "gateway" ? TCPProxyCommand.run(words, calledAs: program) : GRPCProxyCommand.run(words, calledAs: program)
    }
}
