// `covey agent join` gives a host's agent its identity. `covey enroll`, on the operator's machine, runs it twice over ssh: first to
// create a key and return a request, then to deliver the certificate. The key never leaves the host. Input comes through standard
// input, never on a command line that others can see. With a token it is typed on the host itself, see TokenJoinCommand.

import Certificates
import Crypto
import Glibc
import Host
import JSON
import Linux
import Operations
import Planner
import Primitives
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
            default: throw Refusal(description: "`covey agent join` is used internally by `covey enroll`; expected request or install")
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
        guard let host = HostRecord(input) else { throw Refusal(description: "the request has no valid host record") }
        // A refusal is reported before anything is made, here or on the operator's machine. The check that counts is repeated when
        // the identity arrives.
        try TrustAnchorPin(directories).check(pin: input["pin"]?.string ?? "", release: input["release"]?.string ?? "")
        let pem = try prepare(host.name)
        try savePendingHost(host)
        return .object([.init("request", .string(pem))])
    }

    func savePendingHost(_ host: HostRecord) throws(PKIError) {
        try PKIFileSystem.write(Array(host.json.text().utf8), to: pendingHost, mode: 0o644)
    }

    /// Makes a key, and returns the request to certify it, in PEM form.
    func prepare(_ name: String) throws -> String {
        guard isPlainName(name) else { throw Refusal(description: "\"\(name)\" is not a valid name for a host") }
        if let bytes = try FileSystem.readIfExists(directories.hostFile), let json = try? JSONValue(parsing: bytes),
            let old = HostRecord(json), old.name != name, !isForeignAddress(old.address)
        {
            throw Refusal(
                description: "this host is already enrolled as \(old.name), not \(name). Hosts cannot be renamed: use \(old.name) in the "
                    + "inventory")
        }
        try FileSystem.makeDirectories(directories.identity, mode: 0o755)
        try FileSystem.setMode(directories.identity, 0o700)
        let key = try PrivateKey.generate()
        try FileSystem.write(key.pem, to: pendingKey, mode: 0o600)
        let csr = try CertificateSigningRequest.create(key: key, commonName: "agent:\(name)")
        return String(decoding: csr.pem, as: UTF8.self)
    }

    /// An identity with another host's address was copied from there, and is replaced. Of a name nobody can tell.
    private func isForeignAddress(_ address: String) -> Bool {
        SocketAddress.literal(host: address, port: "0") != nil && !Socket.isLocalAddress(address)
    }

    private func install(_ input: JSONValue) throws -> JSONValue {
        guard let certificate = input["certificate"]?.string, let ca = input["ca"]?.string,
            let pin = input["pin"]?.string
        else { throw Refusal(description: "the request contains no certificate") }
        let isStarted = try installCertificate(
            certificate: Array(certificate.utf8), ca: Array(ca.utf8), pin: pin, release: input["release"]?.string ?? "")
        return .object([.init("started", .string(isStarted ? "systemd" : "no"))])
    }

    /// Returns true when the agent was started with it.
    func installCertificate(certificate: [UInt8], ca issuingCA: [UInt8], pin: String, release: String) throws -> Bool {
        let ca = try Certificate.chain(pem: issuingCA, source: "CA certificate")
        guard CAFingerprint.matches(pin, ca[0]) else {
            throw Refusal(description: "the CA does not match the expected fingerprint (\(pin.prefix(16)))")
        }
        let leaf = try Certificate.chain(pem: certificate, source: "certificate")[0]
        guard leaf.belongs(to: try PrivateKey.load(pendingKey)) else {
            throw Refusal(description: "the certificate does not match the key generated on this host")
        }
        try TrustAnchorPin(directories).repin(to: ca[0], release: release)
        try FileSystem.write(issuingCA, to: directories.ca, mode: 0o644)
        try FileSystem.write(certificate, to: directories.certificate, mode: 0o644)
        for (from, to) in [(pendingKey, directories.key), (pendingHost, directories.hostFile)] {
            try FileSystem.rename(from, to: to)
        }
        try FileSystem.syncParent(of: directories.key)
        guard SystemdDBusClient.isPresent && directories.root.isEmpty else { return false }
        let bus = try SystemdDBusClient()
        try bus.enable("covey-agent.service")
        try bus.reload()
        try bus.restart("covey-agent.service")
        return true
    }
}
