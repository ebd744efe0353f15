// Runs commands as root on a host that may have no agent yet: through ssh, through another remote shell, or for `covey up` on this machine.

import Advice
import Glibc
import IO
import Inventory
import JSON
import Linux
import Operations
import Rules

struct SSHTransport: Sendable {
    private enum Route {
        case ssh(SSHSettings)
        /// The words that precede `covey agent`.
        case remoteShell(String)
        case local(StateDirectory)
    }

    private var route: Route

    /// The exit code of ssh itself.
    private static let sshFailure: Int32 = 255
    /// The exit codes of Covey on the host.
    private static let usageError: Int32 = 2
    private static let refusal: Int32 = 3
    /// A compromised host must not be able to exhaust this machine's memory.
    private static let outputMax = 4 << 20

    /// A relative path of the key starts at the inventory's directory.
    init(_ settings: SSHSettings, inventoryPath: String, remoteShell: String) {
        var settings = settings
        if let key = settings.key, !key.hasPrefix("/"), !key.hasPrefix("~"), inventoryPath.contains("/") {
            settings.key = FileSystem.parent(of: inventoryPath) + "/" + key
        }
        route = remoteShell.isEmpty ? .ssh(settings) : .remoteShell(remoteShell)
    }

    init(_ file: InventoryFile, _ directory: StateDirectory, remoteShell: String) {
        self.init(file.inventory.ssh, inventoryPath: file.path, remoteShell: remoteShell)
        if remoteShell.isEmpty, file.inventory.supervisor == .processes { route = .local(directory) }
    }

    /// Only ssh can run scripts, because nothing is known about how another remote shell treats its arguments.
    var runsScripts: Bool { if case .ssh = route { true } else { false } }

    var usesJumpHost: Bool { if case .ssh(let settings) = route { settings.jump != nil } else { false } }

    /// Runs `covey agent WORDS`, whose response is one JSON value.
    func run(_ host: Inventory.Host, _ words: [String], _ input: JSONValue) throws -> JSONValue {
        try JSONValue(parsing: run(host, ["covey", "agent"] + host.instance.arguments + words, input: Array(input.text().utf8)))
    }

    func run(name: ValidatedName, address: ValidatedAddress, _ words: [String], _ input: JSONValue) throws -> JSONValue {
        try run(Inventory.Host(name: name.description, address: address.description, clientPort: 0, peerPort: 0), words, input)
    }

    /// Returns the command's output. `inputFile` is an open file to read instead of `input`.
    func run(_ host: Inventory.Host, _ arguments: [String], input: [UInt8] = [], inputFile: Int32? = nil) throws -> [UInt8] {
        let sudo = Sudo.known.withLock { $0[host.address] } ?? Sudo()
        let words = try command(host, arguments, sudo)
        let password = try sudo.input(for: host)
        let file = try inputFile.map { try PrefixedFile(password, $0) }
        let errors = try ErrorOutput(waitingFor: inputFile == nil ? host.name : nil)
        let outcome = Result {
            try PipedProcess.run(
                words, input: file == nil ? password + input : [], inputFile: file?.readEnd, errorFile: errors.writeEnd,
                outputLimit: Self.outputMax)
        }
        file?.finish()
        let (lines, result) = (errors.finish(), try outcome.get())
        if result.outcome == .exited(0) {
            guard runsScripts else { return result.output }
            let parts = result.output.split(separator: Array(Sudo.delimiter.utf8), omittingEmptySubsequences: false)
            if parts.count == 3 { return Array(parts[1]) }
            throw OperationError(.refused, text: "\(host.name) (\(host.address)): the user's shell did not run the command")
        }
        guard runsScripts, result.outcome == .exited(Sudo.refusal), case let next = sudo.adapted(to: lines), next != sudo else {
            throw failure(host, result.outcome, lines)
        }
        Sudo.known.withLock { $0[host.address] = next }
        return try run(host, arguments, input: input, inputFile: inputFile)
    }

    /// The command line of ssh for `SSHTunnel`.
    func relayCommand(_ host: Inventory.Host) throws -> [String] {
        guard case .ssh(let settings) = route else { throw OperationError(text: "\(host.name) is not reached over SSH") }
        let line = Sudo.line(["sh", "-c", #"PATH=\#(InstallationLayout.searchPath); exec "$@""#, "sh", "covey", "agent", "relay"])
        return Self.ssh(settings, isInteractive: false) + ["--", try destination(host, settings), line]
    }

    /// Lets ssh show the host's fingerprint and ask the user about it. Returns false if there is no terminal, or the user declines.
    func askAboutHostKey(of host: Inventory.Host) throws -> Bool {
        guard case .ssh(let settings) = route, StandardStreams.isTerminal(STDIN_FILENO) else { return false }
        let words = Self.ssh(settings, isInteractive: true) + ["--", try destination(host, settings), "true"]
        return try PipedProcess.run(words, input: []).outcome == .exited(0)
    }

    /// A validated name or address cannot be mistaken for an option, and means nothing to a shell.
    private func validated(_ host: Inventory.Host) throws -> (name: ValidatedName, address: ValidatedAddress) {
        if let name = ValidatedName(host.name), let address = ValidatedAddress(host.address) { return (name, address) }
        throw OperationError(
            .refused, text: "\(QuotedScalar.text(host.name)) at \(QuotedScalar.text(host.address)) is not a valid host name and address")
    }

    private func destination(_ host: Inventory.Host, _ settings: SSHSettings) throws -> String {
        let address = try validated(host).address.description
        return settings.addresses[host.name] ?? address
    }

    private func command(_ host: Inventory.Host, _ words: [String], _ sudo: Sudo) throws -> [String] {
        let name = try validated(host).name
        switch route {
        case .ssh(let settings):
            return Self.ssh(settings, isInteractive: false) + ["--", try destination(host, settings), sudo.commandLine(words)]
        case .remoteShell(let prefix):
            return prefix.split(separator: " ").map { String($0).replacing("HOST", with: name.description) } + words
        case .local(let directory):
            let binary = try FileSystem.linkTarget("/proc/self/exe")
            return ["env", "COVEY_AGENT_ROOT=\(directory.localHost(name.description))", binary] + words.dropFirst()
        }
    }

    /// These override ~/.ssh/config. With a forwarded agent, display or port, a compromised host could reach the other machines.
    private static let isolation = ["ForwardAgent=no", "ForwardX11=no", "ClearAllForwardings=yes", "GSSAPIDelegateCredentials=no"]

    private static func ssh(_ settings: SSHSettings, isInteractive: Bool) -> [String] {
        let options =
            (isInteractive ? ["StrictHostKeyChecking=ask"] : ["StrictHostKeyChecking=yes", "BatchMode=yes", "LogLevel=ERROR"])
            + isolation + ["RemoteCommand=none", "ConnectTimeout=15", "ServerAliveInterval=5", "ServerAliveCountMax=3"]
            + (settings.key == nil ? [] : ["IdentitiesOnly=yes"])
        let common = ["ssh"] + options.flatMap { ["-o", $0] } + (settings.key.map { ["-i", $0] } ?? [])
        // With -J, these options would not apply to the jump host.
        let proxy = settings.jump.map { jump in
            let words = common.map { ShellQuoting.quoted($0).replacing("%", with: "%%") }
            return ["-o", "ProxyCommand=\(words.joined(separator: " ")) -W '[%h]:%p' -- ssh://\(jump)"]
        }
        return common + ["-T"] + (proxy ?? []) + (settings.user.map { ["-l", $0] } ?? []) + (settings.port.map { ["-p", "\($0)"] } ?? [])
    }

    func failure(_ host: Inventory.Host, _ outcome: ChildProcess.Outcome, _ output: [Substring]) -> OperationError {
        let lines = output.filter { !$0.hasPrefix("@") }.suffix(6).map { String($0).reported }
        func says(_ phrases: String...) -> Bool { lines.contains { line in phrases.contains { line.contains($0) } } }
        func error(_ what: String, _ next: String = "", as kind: OperationError.Kind = .failed) -> OperationError {
            let details = lines.map { "\n    \($0)" }.joined()
            return OperationError(kind, text: "\(host.name) (\(host.address)): \(what)\(details)\(next.isEmpty ? "" : "\n  " + next)")
        }
        if says("unknown flag: --instance") {
            return error(
                "its release of Covey is too old for spec.instance", "Upgrade Covey there first: docs/how-to/rolling-upgrade.md",
                as: .refused)
        }
        if outcome == .exited(Self.refusal) { return error("it refused the request", as: .refused) }
        guard case .ssh(let settings) = route else {
            return error(
                "the remote shell failed (\(outcome))", "Check that it reaches the host as root, and that Covey is installed there.")
        }
        let user = settings.user ?? "USER"
        switch outcome {
        case .exited(Sudo.refusal) where says("incorrect password", "try again"):
            return error("sudo did not accept the password", "Enroll hosts that have different passwords one at a time.", as: .refused)
        case .exited(Sudo.refusal):
            return error("the user may not use sudo", "Allow that in /etc/sudoers.d, or set spec.ssh.user: root.", as: .refused)
        case .exited(Sudo.noexec):
            return error(
                "sudo's option noexec keeps commands from starting other programs, which the installation must do",
                "Add this line to the end of /etc/sudoers, with visudo: Defaults:\(user) !noexec", as: .refused)
        case .exited(Sudo.noTerminal):
            return error(
                "sudo requires a terminal, and the program `script`, which provides one, is not installed",
                "Install util-linux-script, or add this line to the end of /etc/sudoers: Defaults:\(user) !requiretty", as: .refused)
        case .exited(Self.usageError) where says("relay"):
            return error(
                "its release of Covey is too old to be reached through SSH",
                "Upgrade its package, or run: \(Remedy.enroll(host: host.name, .reinstalling))")
        default: break
        }
        // sudo exits with 1 instead.
        if outcome == .exited(127) || lines.contains(where: { $0.hasPrefix("sudo: ") && $0.hasSuffix("command not found") }) {
            return error("a command was not found", "If that is covey, install it there: docs/how-to/installation.md")
        }
        guard outcome == .exited(Self.sshFailure) else { return error("the command failed (\(outcome))") }
        let address = settings.addresses[host.name] ?? host.address
        let options = (settings.jump.map { "-J \($0) " } ?? "") + (settings.port.map { "-p \($0) " } ?? "")
        let login = "ssh \(options)\(settings.user.map { $0 + "@" } ?? "")\(address)"
        if says("has changed") {
            return error(
                "its SSH host key has changed", "If the host was reinstalled: ssh-keygen -R \(address). Then: \(login)", as: .refused)
        }
        if says("Host key verification failed") {
            var unknown = error(
                "its SSH host key, or that of the jump host, is not known", "Log in once, and compare the fingerprint: \(login)",
                as: .refused)
            unknown.cause = .unknownHostKey
            return unknown
        }
        if says("Permission denied", "Too many authentication") {
            let names = settings.jump == nil ? "spec.ssh.user" : "spec.ssh.user, the user in spec.ssh.jump,"
            return error("SSH refused the login", "Check \(names) and spec.ssh.key, or add the key to your SSH agent.", as: .refused)
        }
        if says("connect to host", "Could not resolve", "forwarding failed", "banner exchange") {
            var unreachable = error(
                "its SSH server cannot be reached", "Check the address, spec.ssh.port, spec.ssh.jump and the firewall.", as: .refused)
            unreachable.cause = .unreachable
            return unreachable
        }
        return error("the SSH connection was lost", "Run the command again. If it fails again, check that this works: \(login)")
    }
}

/// A socket that yields some bytes, and then an open file from its start.
private struct PrefixedFile {
    let readEnd: Int32
    private let writer: BackgroundThread

    init(_ prefix: [UInt8], _ file: Int32) throws(SystemError) {
        var ends: [Int32] = [-1, -1]
        guard unsafe socketpair(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0, &ends) == 0 else {
            throw SystemError("socketpair")
        }
        readEnd = ends[0]
        signal(SIGPIPE, SIG_IGN)
        lseek(file, 0, SEEK_SET)
        writer = BackgroundThread(name: "upload") { [writeEnd = ends[1]] in
            defer { close(writeEnd) }
            var buffer = [UInt8](repeating: 0, count: 65_536)
            var chunk = prefix
            // The host finds an incomplete upload by its checksum.
            while StandardStreams.write(writeEnd, chunk), case let count = unsafe read(file, &buffer, 65_536), count > 0 {
                chunk = Array(buffer[..<count])
            }
        }
    }

    func finish() {
        shutdown(readEnd, Int32(SHUT_RDWR))
        writer.join()
        close(readEnd)
    }
}
