import Crypto
import Glibc
import Linux
import TestSupport
import Testing

@testable import Daemon

/// Who can reach the client port while a cluster is being created.
@Suite struct ClientAdmissionTests {
    private let directory = temporaryDirectory("admission")
    private var file: String { directory + "/admitted" }

    @Test func `without an admission file every client is admitted`() {
        #expect(BootstrapClientAllowlist("").isOpen)
        #expect(BootstrapClientAllowlist("").admits(nil, from: "10.0.0.9"))
    }

    @Test func `only listed and local clients are admitted until the file is removed`() throws {
        try FileSystem.write(Array("root\ncovey-health\n".utf8), to: file, mode: 0o644)
        let admission = BootstrapClientAllowlist(file)
        for (name, remote, gets) in [
            ("root", "10.0.0.9", true), ("covey-health", "10.0.0.9", true), ("kube-apiserver-etcd-client", "10.0.0.9", false),
            ("roo", "10.0.0.9", false), ("", "10.0.0.9", false), (nil, "10.0.0.9", false), (nil, "127.0.0.1", true), (nil, "::1", true),
        ] as [(String?, String, Bool)] {
            #expect(admission.admits(name, from: remote) == gets, "\(name ?? "nobody") from \(remote)")
        }
        #expect(!admission.isOpen)
        try FileSystem.write([], to: file, mode: 0o644)
        #expect(!admission.admits("root", from: "10.0.0.9"), "nobody is named")
        unlink(file)
        #expect(admission.admits("kube-apiserver-etcd-client", from: "10.0.0.9") && admission.isOpen)
        try FileSystem.write([], to: file, mode: 0o644)
        #expect(admission.admits(nil, from: "10.0.0.9"), "it is not closed again")
    }

    @Test func `a file that cannot be read keeps others out`() throws {
        try FileSystem.makeDirectories(file)
        #expect(!BootstrapClientAllowlist(file).admits("root", from: "10.0.0.9"))
    }
}
