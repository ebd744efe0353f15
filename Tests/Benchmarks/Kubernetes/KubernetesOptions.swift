import TLS
import TestSupport

struct KubernetesOptions {
    static let usage = """
        usage: covey-bench kubernetes [OPTION...]               search for the highest node count that each server sustains
               covey-bench kubernetes --nodes N [OPTION...]     one run on each server
               covey-bench kubernetes --nodes N --seconds 0     only write the objects, and compare the sizes on disk
               covey-bench kubernetes --nodes N --endpoints 127.0.0.1:PORT,...    load a running cluster, reusing its objects
        The load:
          --seconds N          the length of a run (60); SIGINT or SIGTERM ends a single run early, with its report
          --compaction N       seconds between compactions, each one interval behind (15); 0 for none
          --pods-per-node N    resident pods (2)
          --fill GB            first add this many gigabytes of extra pods
          --progress N         print a line every N seconds
          --corpus DIRECTORY   the recorded objects (Tests/Kubernetes/Data/corpus)
        Servers that the benchmark starts:
          --members 1|3, --only covey|etcd, --covey BINARY, --etcd BINARY
          --covey-flag FLAG    pass a flag to Covey; can be repeated
          --port N             the first of nine free ports (23100)
        A running cluster:
          --cacert FILE, --cert FILE, --key FILE     connect with TLS; with authentication, as the certificate's user
          --pids PID,...       the members whose CPU time, memory and disk writes are measured
          --data-dir PATH      the data directory whose size is reported
        The search:
          --from N, --to N     the first and the highest node count (10000, 160000)
          --plot FILE          the SVG plot (kubernetes.svg)
        """

    var nodes: Int?
    var seconds = 60
    var compactionSeconds = 15
    var podsPerNode = 2
    var fillGigabytes = 0.0
    var progressSeconds: Int?
    var corpus = ExternalTools.root + "/Tests/Kubernetes/Data/corpus"
    var members = 1
    var only: String?
    var covey = ExternalTools.root + "/.build/release/covey"
    var etcd = ExternalTools.etcd35.map { $0 + "/etcd" }
    var coveyFlags: [String] = []
    var port = 23_100
    var endpoints: [StorageEndpoint] = []
    private var tlsFiles: [String: String] = [:]
    var pids: [Int32] = []
    var dataDirectory: String?
    var firstNodes = 10_000
    var nodesMax = 160_000
    var plot = "kubernetes.svg"

    var isAttached: Bool { !endpoints.isEmpty }

    var tls: TLSContext? {
        guard let ca = tlsFiles["--cacert"] else { return nil }
        do {
            return try TLSContext(.client(trustedCA: ca, certificate: tlsFiles["--cert"] ?? "", key: tlsFiles["--key"] ?? ""))
        } catch { fail("\(error)") }
    }

    init?(_ arguments: [String]) {
        var rest = arguments[...]
        while let option = rest.popFirst() {
            if option == "kubernetes" { continue }
            guard let value = rest.popFirst(), set(option, to: value) else { return nil }
        }
        guard isAttached || (pids.isEmpty && dataDirectory == nil && tlsFiles.isEmpty) else { return nil }
        guard nodes != nil || (!isAttached && seconds > 0) else { return nil }
    }

    private mutating func set(_ option: String, to value: String) -> Bool {
        let list = value.split(separator: ",")
        switch (option, UInt32(value).map { Int($0) }) {
        case ("--nodes", let number?) where number > 0: nodes = number
        case ("--seconds", let number?): seconds = number
        case ("--compaction", let number?): compactionSeconds = number
        case ("--pods-per-node", let number?): podsPerNode = number
        case ("--progress", let number?) where number > 0: progressSeconds = number
        case ("--members", let number?) where number == 1 || number == 3: members = number
        case ("--port", let number?) where number < 65_527: port = number
        case ("--from", let number?) where number > 0: firstNodes = number
        case ("--to", let number?) where number > 0: nodesMax = number
        case ("--only", _) where value == "covey" || value == "etcd": only = value
        case ("--corpus", _): corpus = value
        case ("--covey", _): covey = value
        case ("--etcd", _): etcd = value
        case ("--covey-flag", _): coveyFlags.append(value)
        case ("--data-dir", _): dataDirectory = value
        case ("--cacert", _), ("--cert", _), ("--key", _): tlsFiles[option] = value
        case ("--plot", _): plot = value
        case ("--fill", _):
            guard let gigabytes = Double(value), (0..<1e6).contains(gigabytes) else { return false }
            fillGigabytes = gigabytes
        case ("--pids", _):
            pids = list.compactMap { Int32($0) }
            return pids.count == list.count
        case ("--endpoints", _):
            for endpoint in list {
                let parts = (endpoint.split(separator: "/").last ?? "").split(separator: ":")
                guard parts.count == 2, let port = UInt16(parts[1]) else { return false }
                endpoints.append(StorageEndpoint(host: String(parts[0]), port: Int(port)))
            }
            return isAttached
        default: return false
        }
        return true
    }
}
