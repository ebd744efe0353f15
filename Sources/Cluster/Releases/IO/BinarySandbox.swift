// Runs an untrusted binary to get its version, or to check that it accepts the existing configuration. It runs for at most ten seconds,
// and never as root.
//
// Under systemd the agent may not change its user, so a transient unit runs the binary, without a network, without privileges, and with a
// read-only file system.

import CLI
import Compatibility
import Crypto
import Glibc
import Linux
import Primitives
import Rules
import Systemd

/// The programs that an agent runs. All functions block; `BinarySandbox` and `OfflineToolRunner` document them.
package protocol ProgramRunner: Sendable {
    func firstLine(_ path: String) -> String?
    /// The words with which systemd would start a service now; empty without systemd.
    func commandLine(of unit: String) throws -> [String]
    func configurationError(_ path: String, configuration bytes: [UInt8], copiedTo directory: String) throws(PKIError) -> String?
    func runOfflineTool(_ binary: String, _ words: [String], writing directories: [String], as owner: OfflineToolRunner.Account?)
        -> OfflineToolRunner.Response
}

package enum BinarySandbox: ProgramRunner {
    /// As a child of this process.
    case child
    /// In a systemd unit of its own.
    case unit

    private static let seconds: UInt64 = 10

    package func commandLine(of unit: String) throws -> [String] { self == .unit ? try SystemdDBusClient().commandLine(of: unit) : [] }

    /// The first line of `--version`; nil if the binary does not run, times out or fails.
    package func firstLine(_ path: String) -> String? {
        guard let response = execute(path, ["--version"]), case .exited(0) = response.outcome else { return nil }
        return response.line
    }

    /// Why a server would not start with this configuration file; nil when it would. Older releases do not know this check and exit
    /// with 2, which does not count as a refusal. `directory`: where a unit can read a copy of the file. A child process gets its copy
    /// in /tmp, because it may not have access to that directory.
    package func configurationError(_ path: String, configuration bytes: [UInt8], copiedTo directory: String) throws(PKIError) -> String? {
        let place = if case .child = self { "/tmp" } else { directory }
        let configuration = "\(place)/.covey-configuration-\(Hexadecimal.encode(SecureRandom.bytes(8)))"
        try PKIFileSystem.local.write(bytes, to: configuration, mode: 0o644)
        defer { FileSystem.removeBestEffort(configuration) }
        guard let response = execute(path, ["server", "--config-file", configuration, "--check-config"]) else {
            return "the binary cannot be executed"
        }
        switch response.outcome {
        case .exited(0), .exited(2): return nil
        case .exited(1): return response.line ?? "no reason given"
        // systemd-run also exits this way if the binary could not be started.
        case .exited(let code): return "the configuration check exited with code \(code)"
        case .killed(let signal): return "the configuration check was killed by signal \(signal)"
        }
    }

    package func runOfflineTool(_ binary: String, _ words: [String], writing directories: [String], as owner: OfflineToolRunner.Account?)
        -> OfflineToolRunner.Response
    {
        OfflineToolRunner(binary: binary, isUnit: self == .unit).run(words, writing: directories, as: owner)
    }

    private func execute(_ path: String, _ words: [String]) -> (outcome: ChildProcess.Outcome, line: String?)? {
        // Callers treat a binary that cannot be started as unusable.
        let result =
            switch self {
            case .child: try? SandboxedProcess.run(path, words, user: Self.unprivilegedUser, seconds: Self.seconds)
            case .unit: try? PipedProcess.run(Self.transientUnitArguments(path, words), input: [])
            }
        return result.map {
            ($0.outcome, String(decoding: $0.output, as: UTF8.self).split(separator: "\n").first.map(String.init))
        }
    }

    /// The server's user, or nobody if it is unknown. Nil when this process is not root, or is root in a container where it cannot
    /// become another user. It then has no rights that it could give up.
    private static var unprivilegedUser: (user: UInt32, group: UInt32)? {
        let rights = CurrentProcess.text("/proc/self/status").split(separator: "\n").first { $0.hasPrefix("CapEff:") }
        // CAP_SETGID and CAP_SETUID.
        let needed: UInt64 = 1 << 6 | 1 << 7
        guard geteuid() == 0, let mask = rights?.split(separator: "\t").last.flatMap({ UInt64($0, radix: 16) }), mask & needed == needed
        else { return nil }
        return SystemAccount.ids("covey") ?? SystemAccount.ids("nobody") ?? (65534, 65534)
    }

    package static func transientUnitArguments(_ path: String, _ words: [String] = ["--version"]) -> [String] {
        let rules = [
            "User=covey", "Group=covey", "NoNewPrivileges=yes", "CapabilityBoundingSet=", "PrivateNetwork=yes", "PrivateDevices=yes",
            "PrivateTmp=yes", "ProtectSystem=strict", "ProtectHome=yes", "ProtectKernelTunables=yes", "ProtectControlGroups=yes",
            "RestrictSUIDSGID=yes", "RestrictNamespaces=yes", "InaccessiblePaths=-/etc/covey", "MemoryMax=512M", "TasksMax=64",
            "LimitCORE=0", "RuntimeMaxSec=\(seconds)", "TimeoutStopSec=1",
        ]
        return ["systemd-run", "--quiet", "--wait", "--pipe", "--collect", "--service-type=exec"]
            + rules.map { "--property=\($0)" } + ["--", path] + words
    }
}

package enum BinaryInfo {
    package static let platform = "linux/\(ReleaseVersion.architecture)"

    /// The engine and version that a binary reports; nil if it does not run, or is neither Covey nor etcd.
    package static func of(_ path: String, _ programs: any ProgramRunner) -> (engine: String, version: String)? {
        guard let line = programs.firstLine(path) else { return nil }
        return ArtifactManifest.engine(fromVersionLine: line[...])
    }
}
