// How to connect to a cluster with etcdctl or `covey ctl`, as environment variables.

import Advice
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Rules

package struct ClientEnvironment {
    private let configuration: ApplicationConfiguration
    private let isPlaintext: Bool
    let endpoints: String

    init(_ inventory: Inventory, _ credentials: TLSCredentials, _ members: [Inventory.Host]) {
        isPlaintext = credentials.isPlaintext
        let files = ApplicationConfiguration.Files(ca: credentials.trustedCA, certificate: credentials.certificate, key: credentials.key)
        configuration = .init(.generic, cluster: inventory.name, endpoints: members.map(\.clientURL), files: isPlaintext ? nil : files)
        endpoints = members.map(\.clientURL).joined(separator: ",")
    }

    /// With the certificate that this machine has: an operator's, or on a host the host's.
    init(_ file: InventoryFile, _ directory: StateDirectory) throws(OperationError) {
        let members = try directory.memberHosts(file)
        if let notice = try directory.outdatedAccessNotice(directory.knownRecord(), file: file.path) {
            TerminalOutput.error("! \(notice)\n")
        }
        ClusterCAs.renewOperator(directory, file.inventory)
        let credentials = ClusterObserver(file, directory).credentials
        guard credentials.isPlaintext || FileSystem.isAccessible(credentials.certificate) else {
            let advice =
                ClusterCAs.areOnThisMachine(directory)
                ? "If the key of the client CA was lost, replace that CA: \(Remedy.rotateCA(role: "client"))" : ClusterCAs.noAccessAdvice
            throw OperationError(
                .refused, text: "this machine has no certificate for cluster \(file.inventory.name) (\(directory.client)).\n\(advice)")
        }
        self.init(file.inventory, credentials, members)
    }

    private var variables: [(key: String, value: String)] { configuration.variables }
    private var certificates: [(key: String, value: String)] { Array(variables.dropFirst(2)) }

    /// A cluster without TLS must not inherit another cluster's variables.
    var file: String { configuration.text + (isPlaintext ? "unset ETCDCTL_CACERT ETCDCTL_CERT ETCDCTL_KEY\n" : "") }
    var json: JSONValue { configuration.json }

    // MARK: covey ctl

    /// Points `covey ctl` at the cluster that every other command would use, and returns its other arguments. Endpoints that the user gives
    /// are kept, and get the cluster's certificates only if they are its members'. `--context` and `--inventory` override the variables.
    package static func configureCtl(_ arguments: [String]) throws -> [String] {
        var words = arguments
        func value(of flag: String, removing: Bool = false) -> String? {
            guard let index = words.prefix(while: { $0 != "--" }).firstIndex(where: { $0 == flag || $0.hasPrefix(flag + "=") }) else {
                return nil
            }
            let isSeparate = words[index] == flag
            defer { if removing { words.removeSubrange(index..<min(words.count, index + (isSeparate ? 2 : 1))) } }
            return isSeparate ? words.dropFirst(index + 1).first ?? "" : String(words[index].dropFirst(flag.count + 1))
        }
        let context = value(of: "--context", removing: true)
        let inventory = value(of: "--inventory", removing: true)
        let stateDirectory = value(of: "--state-dir", removing: true) ?? ProcessEnvironment["COVEY_STATE_DIR"]
        let isNamed = context != nil || inventory != nil
        let isOffline = ["help", "version", "completion", nil].contains(words.first) || ["--help", "-h"].contains { value(of: $0) != nil }
        let usesDiscovery = value(of: "--discovery-srv") ?? value(of: "-d") ?? ProcessEnvironment["ETCDCTL_DISCOVERY_SRV"] != nil
        guard !isOffline, !usesDiscovery else { return words }
        if isNamed { for name in ["ENDPOINTS", "CACERT", "CERT", "KEY"] { unsafe unsetenv("ETCDCTL_" + name) } }
        let given = value(of: "--endpoints") ?? ProcessEnvironment["ETCDCTL_ENDPOINTS"]
        func find() throws -> ClientEnvironment? {
            guard let location = try ClusterLocation.find(inventory: inventory, context: context) else { return nil }
            try location.checkIsNotOfRehearsal()
            let file = try InventoryFile.read(location.inventory)
            let base = stateDirectory ?? location.stateDirectory ?? CommonOptions.stateDirectory
            return try ClientEnvironment(file, try StateDirectory(base, of: file.inventory))
        }
        let hasTLS = ["cacert", "cert", "key"].contains { value(of: "--" + $0) ?? ProcessEnvironment["ETCDCTL_" + $0.uppercased()] != nil }
        guard let given else {
            guard let found = try find() else { return words }
            SSHRouter.shared.prepare()
            // An identity of the user's own still needs the cluster's CA.
            for (key, text) in found.variables.dropFirst() where !hasTLS || ["ETCDCTL_ENDPOINTS", "ETCDCTL_CACERT"].contains(key) {
                if value(of: "--" + key.dropFirst("ETCDCTL_".count).lowercased()) == nil { unsafe setenv(key, text, 0) }
            }
            return words
        }
        if !isNamed, value(of: "--endpoints") == nil, let name = ProcessEnvironment["COVEY_CONTEXT"], let found = try find(),
            !found.includes(given)
        {
            throw OperationError(
                .usage,
                text: "COVEY_CONTEXT selects \(name), but ETCDCTL_ENDPOINTS names other servers. Unset one, or add --context \(name)")
        }
        // These endpoints may have nothing to do with the cluster, so its problems matter only if it was named.
        if let found = !isNamed || hasTLS ? bestEffort(find) ?? nil : try find(), found.includes(given) {
            for (key, text) in found.certificates where !hasTLS { unsafe setenv(key, text, 0) }
        } else if isNamed || !addRoutes(to: given) {
            return words
        }
        SSHRouter.shared.prepare(endpoints: given.split(separator: ","))
        return words
    }

    private func includes(_ given: String) -> Bool { Set(given.split(separator: ",")).isSubset(of: endpoints.split(separator: ",")) }

    /// Looks for the endpoints among the user's other clusters, as after `covey env OTHER.yaml`. A broken context does not matter here.
    private static func addRoutes(to given: String) -> Bool {
        for context in bestEffort({ try Contexts()?.all() ?? [] }) ?? [] {
            guard let file = bestEffort({ try InventoryFile.read(context.inventory) }),
                let directory = bestEffort({ try StateDirectory(context.stateDirectory, of: file.inventory) }),
                let members = bestEffort({ try directory.memberHosts(file) }),
                ClientEnvironment(file.inventory, .none, members).includes(given)
            else { continue }
            file.addRoutes(directory)
            return true
        }
        return false
    }
}
