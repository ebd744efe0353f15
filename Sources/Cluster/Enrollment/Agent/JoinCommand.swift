// `covey agent join` gives an agent its identity. `covey host enroll` runs it twice over ssh: `request` generates a key, which never leaves
// the host, and `install` delivers the certificate. The input is JSON on standard input, because other users can see a command line.

import Advice
import AgentProtocol
import Crypto
import Glibc
import Host
import IO
import Inventory
import JSON
import Linux
import Primitives
import Protobuf
import Rules
import Systemd

struct JoinCommand {
    let directories: AgentPaths

    struct Refusal: Error, CustomStringConvertible { var description: String }

    func run(_ phase: String) -> Int32 {
        do {
            let input = try JSONValue(parsing: TerminalInput.read())
            switch phase {
            case "request": TerminalOutput.data(try request(input).text() + "\n")
            case "install": TerminalOutput.data(try install(input).text() + "\n")
            default: throw Refusal(description: "`covey agent join` is used internally by `covey host enroll`; expected request or install")
            }
            return 0
        } catch {
            TerminalOutput.problem("\(error)", of: "agent join")
            return 3
        }
    }

    private var pendingKey: String { directories.pendingKey }
    private var pendingHost: String { directories.identity + "/host.json.pending" }

    private func request(_ input: JSONValue) throws -> JSONValue {
        // `covey host enroll --reclaim` asks this first if its inventory has no UID.
        if input["identify"]?.bool == true { return try EnrolledHost(directories)?.machine.host.json ?? .null }
        guard let host = HostRecord(input) else { throw Refusal(description: "the request has no valid host record") }
        // `install` repeats this check. Here it refuses before anything is created on either machine.
        let isReclaimed = try check(host, release: input["release"]?.string ?? "", reclaim: input["reclaim"]?.bool == true)
        if !isReclaimed { try TrustAnchorPin(directories).check(pin: input["pin"]?.string ?? "", release: input["release"]?.string ?? "") }
        let located = try Self.locate(host)
        let pem = try prepare(host.name)
        try savePendingHost(located)
        var response = [JSONValue.Member("request", .string(pem))]
        if let old = try EnrolledHost(directories), old.machine.host.uid == host.uid {
            // A record that cannot be read confirms nothing.
            if let voters = (try? old.storedRecord())?.activeMembership?.voters {
                response.append(.init("voters", .string(voters.map(\.name).sorted().joined(separator: ", "))))
            }
            for role in CARole.allCases {
                if let bundle = try old.trustedCAs(role) { response.append(.init("\(role.rawValue)CA", .string(bundle))) }
            }
        }
        return .object(response)
    }

    /// Checks that the host may get this identity. Returns whether it is reclaimed: root may give a cluster a new agent CA without a token.
    private func check(_ host: HostRecord, release: String, reclaim: Bool) throws -> Bool {
        guard host.port == directories.instance.agentPort else {
            throw Refusal(description: "--instance differs from spec.instance of cluster \(host.cluster). Nothing was changed")
        }
        // Units and directories are named after the cluster.
        for (other, paths) in try OtherClusters(than: directories, on: LinuxDisk()).agents
        where other.cluster == host.cluster || other.uid == host.uid {
            throw Refusal(
                description: "this host has cluster \(other.cluster) (\(other.uid)) as instance \(paths.instance.number). Nothing was "
                    + "changed. Another cluster needs its own name and UID, and a cluster's spec.instance cannot be changed")
        }
        guard let enrolled = try EnrolledHost(directories) else { return false }
        let old = enrolled.machine.host
        guard old.uid == host.uid else {
            guard !release.isEmpty else {
                throw Refusal(
                    description:
                        "this host belongs to cluster \(old.cluster) (\(old.uid)), not to \(host.cluster) (\(host.uid)). "
                        + "Nothing was changed. Check its address in the inventory. To run both clusters here, give the new one another "
                        + "spec.instance. If it is no longer used there, run as root on this host: \(TrustAnchorPin(directories).command)"
                )
            }
            try TrustAnchorPin(directories).check(release: release)
            try enrolled.checkHasNoMember()
            return false
        }
        guard old.cluster == host.cluster else {
            throw Refusal(description: "cluster \(old.uid) is named \(old.cluster), not \(host.cluster). Clusters cannot be renamed")
        }
        guard old.name == host.name || Self.isCopy(old) else {
            throw Refusal(
                description:
                    "this host is already enrolled as \(old.name), not \(host.name). Hosts cannot be renamed: "
                    + "use \(old.name) in the inventory. If this is a copy of that machine, correct its /etc/hosts, or run on it: sudo "
                    + Remedy.onAgent(.abandonMember, instance: directories.instance.arguments).description
            )
        }
        return reclaim
    }

    func savePendingHost(_ host: HostRecord) throws(PKIError) {
        try PKIFileSystem.local.write(Array(host.json.text().utf8), to: pendingHost, mode: 0o644)
    }

    /// Generates a key, and returns its signing request in PEM form.
    func prepare(_ name: String) throws -> String {
        guard isPlainName(name) else { throw Refusal(description: "\"\(name)\" is not a valid name for a host") }

        try FileSystem.makeDirectories(directories.identity, mode: 0o755)
        try FileSystem.setMode(directories.identity, 0o700)
        let key = try PrivateKey.generate()
        try FileSystem.write(key.pem, to: pendingKey, mode: 0o600)
        let csr = try CertificateSigningRequest.create(key: key, commonName: "agent:\(name)")
        return String(decoding: csr.pem, as: UTF8.self)
    }

    /// Nil for a name that resolves only to a loopback address here, or to nothing.
    private static func hasAddress(_ address: String) -> Bool? {
        guard !AddressText.isIP(address) else { return Socket.isLocalAddress(address) }
        let found = SourceAddress.addresses(of: address).filter { !$0.isHostLocal }
        return found.isEmpty ? nil : found.contains { Socket.isLocalAddress($0.host) }
    }

    /// Keeps the listen address only if this host is known to be behind NAT, because its member then admits peers from any source.
    static func locate(_ host: HostRecord) throws -> HostRecord {
        var host = host
        let hasAddress = hasAddress(host.address)
        if hasAddress != false { host.listenAddress = nil }
        guard hasAddress == false, host.listenAddress == nil else { return host }
        throw Refusal(description: Inventory.Host.advice(onForeignAddress: host.address))
    }

    /// An identity with another host's address was copied from that host, and may be replaced.
    private static func isCopy(_ host: HostRecord) -> Bool { host.listenAddress == nil && hasAddress(host.address) == false }

    private func install(_ input: JSONValue) throws -> JSONValue {
        guard let certificate = input["certificate"]?.string, let ca = input["ca"]?.string,
            let pin = input["pin"]?.string
        else { throw Refusal(description: "the request contains no certificate") }
        let trust = try AgentPB.InitialTrust(decoding: Base64.decode((input["trust"]?.string ?? "").utf8) ?? [])
        let isStarted = try installCertificate(
            certificate: Array(certificate.utf8), ca: Array(ca.utf8), pin: pin, trust: trust, release: input["release"]?.string ?? "",
            reclaim: input["reclaim"]?.bool == true)
        return .object([.init("started", .string(isStarted ? "systemd" : "no"))])
    }

    /// Returns true when the agent was started with it.
    func installCertificate(
        certificate: [UInt8], ca issuingCA: [UInt8], pin: String, trust: AgentPB.InitialTrust, release: String, reclaim: Bool = false
    ) throws -> Bool {
        let ca = try Certificate.chain(pem: issuingCA, source: "CA certificate")
        guard CAFingerprint.matches(pin, ca[0]) else {
            throw Refusal(description: "the CA does not match the expected fingerprint (\(pin.prefix(16)))")
        }
        let leaf = try Certificate.chain(pem: certificate, source: "certificate")[0]
        guard leaf.belongs(to: try PrivateKey.load(pendingKey)) else {
            throw Refusal(description: "the certificate does not match the key generated on this host")
        }
        guard let host = HostRecord(try JSONValue(parsing: FileSystem.read(pendingHost))) else {
            throw Refusal(description: "\(pendingHost) is damaged; run \(Remedy.enroll(host: nil)) again")
        }
        let (old, isReclaimed) = (try EnrolledHost(directories), try check(host, release: release, reclaim: reclaim))
        if let old, old.machine.host.uid != host.uid {
            try TrustAnchorPin(directories).redeem(release)
            try old.moveStateAside()
        } else if isReclaimed {
            // The promise was signed under the lost CA, so no coordinator could verify it and choose a higher ballot.
            try FileSystem.remove(directories[host.cluster].promise)
            // The keys that this host adds to backups are those of the lost CAs.
            try FileSystem.remove(directories[host.cluster].encryptedCAsVersion)
        } else {
            try TrustAnchorPin(directories).repin(to: ca[0], release: release)
        }
        if let old, old.machine.host.uid == host.uid, old.machine.host.name != host.name { try old.discardCopiedMember() }
        try FileSystem.write(issuingCA, to: directories.ca, mode: 0o644)
        try FileSystem.write(certificate, to: directories.certificate, mode: 0o644)
        for (from, to) in [(pendingKey, directories.key), (pendingHost, directories.hostFile)] {
            try FileSystem.rename(from, to: to)
        }
        try FileSystem.syncParent(of: directories.key)
        try EnrolledHost(directories)?.adopt(trust)
        guard SystemdDBusClient.isPresent && directories.root.isEmpty else { return false }
        let bus = try SystemdDBusClient()
        try HostInstallation.restoreMissingParts()
        try bus.unmask(directories.instance.unit + ".service")
        try bus.enable(directories.instance.unit + ".service")
        try bus.reload()
        try bus.restart(directories.instance.unit + ".service")
        return true
    }
}
