// Installs Covey on hosts that have only sshd and systemd. All hosts are inspected before the first one is changed. The binary is uploaded
// under a temporary name, and installs itself only once its checksum is right, so a host has either all of Covey or none of it.

import CLI
import Digest
import Glibc
import IO
import Inventory
import Linux
import Operations
import Primitives
import Rules

struct HostInstaller: Sendable {
    let ssh: SSHTransport
    /// The binaries that the user has named. They also replace an earlier installation.
    let binaries: [String]
    let events: ProgressLog

    static let option = Option(
        "binary", .list, "The covey binaries to install on hosts that lack one, one for each architecture. Default: this binary.")

    private struct Binary: Sendable {
        var path: String
        /// As `uname -m` prints it.
        var architecture: String
        var sha256: String
        var size: Int

        init(_ path: String) throws {
            let bytes = try FileSystem.read(path, bytesMax: 1 << 30)
            // The ELF header's e_machine.
            guard bytes.starts(with: [0x7f, 0x45, 0x4c, 0x46]), bytes.count > 20, let name = [62: "x86_64", 183: "aarch64"][Int(bytes[18])]
            else { throw OperationError(.usage, text: "\(path) is not a Linux binary for amd64 or arm64") }
            (self.path, architecture, sha256, size) = (path, name, Hexadecimal.encode(SHA256Digest.hash(bytes)), bytes.count)
        }
    }

    /// What a host reports about its system, by name.
    private typealias Facts = [String: String]

    private static let inspection = """
        echo "kernel $(uname -s)"; echo "architecture $(uname -m)"; echo "libc $(getconf GNU_LIBC_VERSION)"; \
        [ -d /run/systemd/system ] && echo "systemd $(systemctl --version)"; [ -w /usr/bin ] && echo "writable yes"; \
        /usr/bin/covey version > /dev/null 2>&1 && { [ -e /usr/lib/sysusers.d/covey.conf ] || systemctl cat covey-agent.service > \
        /dev/null; } && \
        echo "covey $(sha256sum < /usr/bin/covey)"; \
        . /etc/os-release; echo "system $PRETTY_NAME"
        """

    /// The argument is the checksum.
    private static let installation = """
        set -e; upload=$(mktemp /usr/bin/.covey-upload.XXXXXX); trap 'rm -f "$upload"' EXIT; trap 'exit 1' HUP PIPE TERM; \
        timeout 1800 cat > "$upload"; \
        [ "$(sha256sum < "$upload")" = "$1  -" ] || { echo "the upload is incomplete or damaged" >&2; exit 1; }; \
        chmod 0700 "$upload"; "$upload" agent install
        """

    func install(on hosts: [Inventory.Host]) throws {
        guard ssh.runsScripts else { return }
        events.log("connecting to \(hosts.map(\.name).joined(separator: ", ")) over SSH")
        var inspected = hosts.mapOnThreads(inspect)
        for (index, host) in hosts.enumerated() {
            guard case .failure(let error) = inspected[index], OperationError(error).cause == .unknownHostKey else { continue }
            if try ssh.askAboutHostKey(of: host) { inspected[index] = Result { try inspect(host) } }
        }
        let candidates = try (binaries.isEmpty ? [FileSystem.linkTarget("/proc/self/exe")] : binaries).map(Binary.init)
        let choices = zip(hosts, inspected).map { host, facts in Result { try choose(among: candidates, for: host, facts.get()) } }
        let uploads = zip(hosts, try choices.values(otherwise: "No host was changed.")).compactMap { host, binary in
            binary.map { (host, $0) }
        }
        _ = try uploads.mapOnThreads { try upload($0.1, to: $0.0) }
            .values(otherwise: "Each host has either all of Covey or none of it. Running the command again is safe.")
    }

    private func inspect(_ host: Inventory.Host) throws -> Facts {
        let lines = String(decoding: try ssh.run(host, ["sh", "-c", Self.inspection]), as: UTF8.self).split(separator: "\n")
        let pairs = lines.map { $0.split(separator: " ", maxSplits: 1) }.filter { $0.count == 2 }
        return Dictionary(pairs.map { (String($0[0]), String($0[1]).reported) }) { first, _ in first }
    }

    /// Nil if the host keeps the binary that it has.
    private func choose(among candidates: [Binary], for host: Inventory.Host, _ facts: Facts) throws -> Binary? {
        let (system, architecture) = (facts["system"] ?? "an unknown system", facts["architecture"] ?? "unknown")
        let binary = candidates.first { $0.architecture == architecture }
        if let installed = facts["covey"], binaries.isEmpty || binary.map({ installed.hasPrefix($0.sha256) }) == true { return nil }
        // Both are reported as a name and a version: "glibc 2.36", "systemd 252 (252.30-1)".
        func version(_ name: String) -> [Int] {
            facts[name]?.split(separator: " ").dropFirst().first?.split(separator: ".").compactMap { Int($0) } ?? []
        }
        let unmet = [
            ("Linux", facts["kernel"] == "Linux"), ("glibc 2.34 or later", !version("libc").lexicographicallyPrecedes([2, 34])),
            ("systemd 247 or later", !version("systemd").lexicographicallyPrecedes([247])),
            ("a writable /usr/bin", facts["writable"] != nil),
        ].filter { !$0.1 }.map(\.0)
        guard unmet.isEmpty else {
            throw OperationError(
                .refused,
                text: "\(host.name) (\(host.address)): \(system) is not supported. Covey needs \(unmet.joined(separator: ", and ")).")
        }
        guard let binary else {
            throw OperationError(
                .refused,
                text:
                    "\(host.name) (\(host.address)): there is no binary for its architecture, \(architecture). Name one with --binary FILE."
            )
        }
        events.log(host.name, "\(system), \(architecture)")
        return binary
    }

    private func upload(_ binary: Binary, to host: Inventory.Host) throws {
        let descriptor = try FileSystem.openDescriptor(binary.path, O_RDONLY)
        defer { close(descriptor) }
        let (done, size) = (BlockingQueue<Void>(), ByteSizeFormatter.format(UInt64(binary.size)))
        events.log(host.name, "uploading \(size)")
        // ssh reads through the same descriptor, so its position is the progress.
        let reporter = BackgroundThread(name: "progress") {
            while done.takeAll(atMost: 2_000_000_000)?.isEmpty == true {
                events.log(host.name, "uploaded \(lseek(descriptor, 0, SEEK_CUR) * 100 / binary.size) %")
            }
        }
        defer {
            done.push(())
            reporter.join()
        }
        _ = try ssh.run(host, ["sh", "-c", Self.installation, "sh", binary.sha256], inputFile: descriptor)
        CommandFailure.note(.preparations)
        events.log(host.name, "installed /usr/bin/covey, sha256 \(binary.sha256.prefix(12))")
    }
}

extension Array {
    /// The results' values. If any has failed, throws one error that lists all failures, followed by `advice`.
    func values<Value>(otherwise advice: String = "") throws -> [Value] where Element == Result<Value, any Error> {
        let errors = compactMap { result -> OperationError? in if case .failure(let error) = result { OperationError(error) } else { nil } }
        guard let kind = errors.map(\.kind).min() else { return try map { try $0.get() } }
        throw OperationError(kind, text: (errors.map(\.text) + (advice.isEmpty ? [] : [advice])).joined(separator: "\n"))
    }
}
