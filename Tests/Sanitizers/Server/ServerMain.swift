// `covey server` without the agent and the tools, which would double the time of each sanitizer's build.

import Crypto
import Daemon
import Glibc
import Linux

@main enum ServerMain {
    static func main() {
        OpenSSLExitCleanup.disableCleanup()
        HardwareCRC32C.enable()
        let words = CommandLine.arguments.dropFirst()
        guard words.first == "server" else { exit(refuse()) }
        let code = ServerCommand.run(
            Array(words.dropFirst()), calledAs: "covey server", runProxy: { _, _ in refuse() },
            takeOver: { _, _, isWanted, _, _ in isWanted ? "this binary cannot import the data of etcd" : nil })
        exit(code)
    }

    private static func refuse() -> Int32 {
        ServerCommand.printError("usage: covey-server-only server [FLAGS]")
        return 2
    }
}
