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
    let inventory: Inventory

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

    /// The arguments are the host's address, the agent's ports, and the names that it must resolve. A directory is usable if programs can
    /// be put into it and run there.
    private static let inspection = """
        echo "kernel $(uname -s)"; echo "architecture $(uname -m)"; echo "libc $(getconf GNU_LIBC_VERSION)"; \
        [ -d /run/systemd/system ] && echo "systemd $(systemctl --version)"; \
        [ ! -d /run/systemd/system ] || busctl status > /dev/null 2>&1 || echo "bus missing"; \
        for path in \(places.joined(separator: " ")); do \
        parent=$path; while [ ! -e $parent ]; do parent=$(dirname $parent); done; \
        if [ ! -w $parent ]; then echo "$path is read-only"; \
        elif findmnt -n -o VFS-OPTIONS -T $parent | tail -n 1 | grep -qw noexec; then echo "$path is mounted noexec"; fi; \
        echo "free:$path $(($(stat -f -c '%a * %S' $parent)))"; done; \
        for path in \(InstallationLayout.allCases.map(\.binary).joined(separator: " ")); do \
        $path version > /dev/null 2>&1 && { [ -e /usr/lib/sysusers.d/covey.conf ] || [ -e /etc/sysusers.d/covey.conf ] || \
        systemctl cat covey-agent.service > /dev/null; } && echo "covey $(sha256sum < $path)"; [ -e $path ] && echo "binary $path"; done; \
        [ ! -r /proc/net/fib_trie ] || grep -qx "[ |]*-- $1" /proc/net/fib_trie || echo "address foreign"; \
        ss -Hltnp "( sport = :$2 or sport = :$3 )" 2> /dev/null | grep -v '"covey"' | \
        while read -r _ _ _ socket _ users; do echo "socket:$socket by $(echo "$users" | cut -d '"' -f 2)"; done; shift 3; \
        for name in "$@"; do echo "name:$name is $(getent ahosts "$name" || getent hosts "$name")" | head -n 1; done; \
        . /etc/os-release; echo "system $PRETTY_NAME"
        """

    private static let oldReleases = "/var/lib/covey"
    private static let places = InstallationLayout.allCases.map(\.binaryDirectory) + [InstallationLayout.releases, oldReleases]

    /// The arguments are the checksum and the directory.
    private static let installation = """
        set -e; mkdir -p "$2"; upload=$(mktemp "$2/.covey-upload.XXXXXX"); trap 'rm -f "$upload"' EXIT; trap 'exit 1' HUP PIPE TERM; \
        timeout 1800 cat > "$upload"; \
        [ "$(sha256sum < "$upload")" = "$1  -" ] || { echo "the upload is incomplete or damaged" >&2; exit 1; }; \
        chmod 0700 "$upload"; "$upload" agent install
        """

    func install(on hosts: [Inventory.Host]) throws {
        guard ssh.runsScripts else { return }
        events.log("connecting to \(hosts.map(\.name).joined(separator: ", ")) over SSH")
        var inspected = hosts.mapOnThreads { try inspect($0, among: hosts) }
        for (index, host) in hosts.enumerated() {
            guard case .failure(let error) = inspected[index], OperationError(error).cause == .unknownHostKey else { continue }
            if try ssh.askAboutHostKey(of: host) { inspected[index] = Result { try inspect(host, among: hosts) } }
        }
        let candidates = try (binaries.isEmpty ? [FileSystem.linkTarget("/proc/self/exe")] : binaries).map(Binary.init)
        let choices = zip(hosts, inspected).map { host, facts in
            Result { try choose(among: candidates, for: host, facts.get(), others: hosts).map { (host, $0, Self.layout(try facts.get())) } }
        }
        let uploads = try choices.values(otherwise: "No host was changed.").compactMap(\.self)
        _ = try uploads.mapOnThreads { try upload($0.1, to: $0.0, $0.2) }
            .values(otherwise: "Each host has either all of Covey or none of it. Running the command again is safe.")
    }

    /// The hosts that are not being installed are left out, because a lost one must not prevent its replacement.
    private static func names(of hosts: [Inventory.Host], except own: Inventory.Host) -> [String] {
        Set(hosts.filter { $0.name != own.name }.flatMap { [$0.address, $0.peerAddress] }).filter { !AddressText.isIP($0) }.sorted()
    }

    private static func layout(_ facts: Facts) -> InstallationLayout {
        facts["binary"] == InstallationLayout.local.binary || facts[InstallationLayout.system.binaryDirectory] != nil ? .local : .system
    }

    private func inspect(_ host: Inventory.Host, among hosts: [Inventory.Host]) throws -> Facts {
        let ports = [host.instance.agentPort, host.instance.metricsPort].map(String.init)
        let output = try ssh.run(host, ["sh", "-c", Self.inspection, "sh", host.address] + ports + Self.names(of: hosts, except: host))
        let lines = String(decoding: output, as: UTF8.self).split(separator: "\n")
        let pairs = lines.map { $0.split(separator: " ", maxSplits: 1) }.filter { $0.count == 2 }
        return Dictionary(pairs.map { (String($0[0]), String($0[1]).reported) }) { first, _ in first }
    }

    /// Nil if the host keeps the binary that it has. Throws all problems of the host.
    private func choose(among candidates: [Binary], for host: Inventory.Host, _ facts: Facts, others: [Inventory.Host]) throws -> Binary? {
        let architecture = facts["architecture"] ?? "unknown"
        let binary = candidates.first { $0.architecture == architecture }
        let isKept = facts["covey"].map { installed in binaries.isEmpty || binary.map { installed.hasPrefix($0.sha256) } == true } ?? false
        var problems = (isKept ? [] : Self.systemProblems(facts)) + networkProblems(host, facts, others: others) + portProblems(host, facts)
        if facts["bus"] != nil {
            problems.append("its system bus does not run. Install the package dbus, and run: systemctl start dbus")
        }
        if !isKept, binary == nil {
            problems.append("there is no binary for its architecture, \(architecture). Name one with --binary FILE")
        }
        let directory = Self.layout(facts).binaryDirectory
        // The upload is copied to its place.
        if !isKept, let needed = binary.map({ 2 * $0.size + (1 << 20) }), let free = facts["free:" + directory].flatMap({ Int($0) }),
            free < needed
        {
            problems.append("\(directory) has only \(free >> 20) MiB free, and the installation needs \(needed >> 20) MiB")
        }
        guard problems.isEmpty else {
            throw OperationError(.refused, text: problems.map { "\(host.name) (\(host.address)): \($0)." }.joined(separator: "\n"))
        }
        if !isKept { events.log(host.name, "\(facts["system"] ?? "an unknown system"), \(architecture)") }
        return isKept ? nil : binary
    }

    private static func systemProblems(_ facts: Facts) -> [String] {
        // Both are reported as a name and a version: "glibc 2.36", "systemd 252 (252.30-1)".
        func version(_ name: String) -> [Int] {
            facts[name]?.split(separator: " ").dropFirst().first?.split(separator: ".").compactMap { Int($0) } ?? []
        }
        let unmet = [
            ("Linux", facts["kernel"] == "Linux"), ("glibc 2.34 or later", !version("libc").lexicographicallyPrecedes([2, 34])),
            ("systemd 247 or later", !version("systemd").lexicographicallyPrecedes([247])),
        ].filter { !$0.1 }.map(\.0)
        let system = facts["system"] ?? "an unknown system"
        var problems = unmet.isEmpty ? [] : ["\(system) is not supported. Covey needs \(unmet.joined(separator: ", and "))"]
        let binaryPlaces = Set([InstallationLayout.system.binaryDirectory, layout(facts).binaryDirectory]).sorted()
        let unusable = [binaryPlaces, [InstallationLayout.releases, oldReleases]].first { $0.allSatisfy { facts[$0] != nil } }
        if let reasons = unusable?.map({ "\($0) \(facts[$0] ?? "")" }) {
            problems.append(
                "there is no place for Covey's programs: \(reasons.joined(separator: ", and ")). Mount a file system that is writable, and "
                    + "not noexec, at \(InstallationLayout.programs) or above it")
        }
        return problems
    }

    private func networkProblems(_ host: Inventory.Host, _ facts: Facts, others: [Inventory.Host]) -> [String] {
        // The host checks an IPv6 address itself, when it is enrolled.
        let isIPv4 = AddressText.isIP(host.address) && !host.address.contains(":")
        let isForeign =
            isIPv4 && !AddressText.isLoopback(host.address) && facts["address"] != nil
            && ListenAddresses(of: host, in: inventory).behindNAT == nil
        return (isForeign ? [Inventory.Host.advice(onForeignAddress: host.address)] : [])
            + Self.names(of: others, except: host).compactMap { name in
                guard let address = facts["name:" + name]?.split(whereSeparator: \.isWhitespace).dropFirst().first else {
                    return "it cannot resolve \(name). Add that name to DNS, or to /etc/hosts on every host"
                }
                guard AddressText.isLoopback(String(address)) else { return nil }
                return "it resolves \(name), which is another host, to \(address). Remove that name from this line of its /etc/hosts"
            }
    }

    private func portProblems(_ host: Inventory.Host, _ facts: Facts) -> [String] {
        let listensEverywhere = !AddressText.isIP(host.address) || ListenAddresses(of: host, in: inventory).behindNAT != nil
        let conflicting = ["*", "0.0.0.0", "[::]", host.address, "[\(host.address)]"].map { "socket:\($0):" }
        return facts.filter { key, _ in key.hasPrefix("socket:") && (listensEverywhere || conflicting.contains(where: key.hasPrefix)) }
            .map { key, owner in
                "the agent needs \(String(key.dropFirst("socket:".count)).reported), which is used \(owner). Stop that program. A new "
                    + "cluster can instead move all of its default ports by 100 with spec.instance: \(host.instance.number + 1)"
            }.sorted()
    }

    private func upload(_ binary: Binary, to host: Inventory.Host, _ layout: InstallationLayout) throws {
        let descriptor = try FileSystem.openDescriptor(binary.path, O_RDONLY)
        defer { close(descriptor) }
        let (done, size) = (BlockingQueue<Void>(), ByteSizeFormatter.format(UInt64(binary.size)))
        events.log(host.name, "uploading \(size)")
        // The upload reads through the same descriptor, so its position is the progress.
        let reporter = BackgroundThread(name: "progress") {
            while done.takeAll(atMost: 2_000_000_000)?.isEmpty == true {
                events.log(host.name, "uploaded \(lseek(descriptor, 0, SEEK_CUR) * 100 / binary.size) %")
            }
        }
        defer {
            done.push(())
            reporter.join()
        }
        _ = try ssh.run(host, ["sh", "-c", Self.installation, "sh", binary.sha256, layout.binaryDirectory], inputFile: descriptor)
        CommandFailure.note(.preparations)
        events.log(host.name, "installed \(layout.binary), sha256 \(binary.sha256.prefix(12))")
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
