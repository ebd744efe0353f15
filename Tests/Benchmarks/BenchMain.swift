// covey-bench: measures the speed of the whole server, as a ratio to a real etcd in the same run, and of its parts.
//
//     covey-bench                  every case, and a table of ratios
//     covey-bench put range        the cases with these name prefixes
//     covey-bench kubernetes       the highest number of Kubernetes nodes that each server sustains
//     covey-bench mvcc             one part: also state, storage
//
// For the echo cases, covey-bench starts itself as a child process (`serve-echo`), so that the server's CPU time can be separated from the
// load generator's.

@main enum BenchMain {
    static func main() {
        let arguments = Array(CommandLine.arguments.dropFirst())
        switch arguments.first {
        case "mvcc": MVCCBench.run(keys: arguments.count > 1 ? Int(arguments[1]) ?? 1_000_000 : 1_000_000)
        case "state": StateBench.run(arguments.count > 1 ? Int(arguments[1]) ?? 200_000 : 200_000)
        case "storage": StorageBench.run(directory: arguments.count > 1 ? arguments[1] : "/var/tmp")
        case "serve-echo": EchoServer.run(Array(arguments.dropFirst()))
        case "send-changes": BackupOverheadBench.run(Array(arguments.dropFirst()))
        case _ where arguments.contains("kubernetes"): KubernetesBench.run(arguments)
        default: ServerBench.run(arguments)
        }
    }
}
