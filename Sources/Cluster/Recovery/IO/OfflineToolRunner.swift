// Runs `covey util` on a member's data, in a separate process and as the data's owner. Damaged data then cannot crash the agent, and
// untrusted files are parsed as root only if an adopted etcd does that already.
//
// Under systemd it runs in a transient unit without a network, which may write only below the given directories.

import Linux

package struct OfflineToolRunner: Sendable {
    package typealias Account = (user: UInt32, group: UInt32)

    package struct Response: Sendable, Equatable {
        package var succeeded: Bool
        /// Standard output and standard error together.
        package var output: String

        package init(isGood: Bool, output: String) {
            self.succeeded = isGood
            self.output = output
        }

        /// Why the command failed: the line with the error and everything after it.
        package var errorMessage: String {
            let lines = output.split(separator: "\n")
            guard let first = lines.lastIndex(where: { $0.hasPrefix("Error: ") }) else {
                return lines.last.map(String.init) ?? "the command failed without output"
            }
            return lines[first...].joined(separator: " ").replacing("Error: ", with: "")
        }
    }

    /// The path of covey itself.
    private let binary: String
    private let isUnit: Bool

    package init(binary: String, isUnit: Bool) {
        self.binary = binary
        self.isUnit = isUnit
    }

    /// Blocks until the command has ended. `owner` replaces the user covey.
    package func run(_ words: [String], writing directories: [String] = [], as owner: Account? = nil) -> Response {
        // One stream for both, because the response includes error messages.
        let command = ["/bin/sh", "-c", "exec \"$@\" 2>&1", "sh", binary, "util"] + words
        do throws(SystemError) {
            let result = try PipedProcess.run(
                (isUnit ? Self.transientUnitArguments(writing: directories, as: owner) : []) + command, input: [])
            return Response(isGood: result.outcome == .exited(0), output: String(decoding: result.output, as: UTF8.self))
        } catch { return Response(isGood: false, output: "Error: \(error)") }
    }

    private static func transientUnitArguments(writing directories: [String], as owner: Account?) -> [String] {
        // An etcd that runs as root often has a data directory of another user's.
        let capabilities = owner?.user == 0 ? "CAP_DAC_OVERRIDE" : ""
        let account = owner.map { ["User=\($0.user)", "Group=\($0.group)"] } ?? ["User=covey", "Group=covey"]
        let rules = [
            "UMask=0077", "Slice=covey.slice", "Nice=5", "IOWeight=50", "LimitCORE=0", "NoNewPrivileges=yes",
            "CapabilityBoundingSet=\(capabilities)", "PrivateNetwork=yes", "PrivateDevices=yes", "PrivateTmp=yes", "ProtectSystem=strict",
            "ProtectHome=yes", "ProtectKernelTunables=yes", "ProtectControlGroups=yes", "RestrictSUIDSGID=yes", "RestrictNamespaces=yes",
            "InaccessiblePaths=-/etc/covey",
        ]
        return ["systemd-run", "--quiet", "--wait", "--pipe", "--collect", "--service-type=exec"]
            + (account + rules).map { "--property=\($0)" } + directories.map { "--property=ReadWritePaths=\($0)" } + ["--"]
    }
}
