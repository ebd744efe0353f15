// Starts a member as a child process. The child arranges to exit with its parent, and then executes the server.
//
//     agent     --spawn-->  covey run-member PID --name=m1 ...  --exec-->  covey server --name=m1 ...
//               --spawn-->  covey run-member PID --binary PATH --name=m1 ...  --exec-->  PATH --name=m1 ...

import Glibc
import Linux

package enum MemberProcess {
    package static let subcommandName = "run-member"

    /// `binary`: upstream's server; nil for Covey's own.
    package static func commandLine(_ flags: [String], binary: String? = nil) -> [String] {
        ["covey", subcommandName, String(getpid())] + (binary.map { ["--binary", $0] } ?? []) + flags
    }

    /// Called in the child process. Returns only on failure.
    package static func execServer(_ words: [String]) -> Int32 {
        guard let parent = words.first.flatMap({ pid_t($0) }) else {
            TerminalOutput.error("covey \(subcommandName) is used internally by the agent\n")
            return 2
        }
        guard SupervisedProcess.endWithParent(parent, SIGTERM) else { return 1 }
        // The server reads variables with these names, but only the inventory may decide how it runs.
        for name in variables()
        where name.hasPrefix("ETCD_") || (name.hasPrefix("COVEY_") && name != "COVEY_FAILPOINTS") {
            unsafe unsetenv(name)
        }
        if words.count > 2 && words[1] == "--binary" {
            TerminalOutput.error("\(SupervisedProcess.exec(words[2], [words[2]] + words.dropFirst(3)))\n")
            return 1
        }
        guard let binary = ownBinary() else { return 1 }
        TerminalOutput.error("\(SupervisedProcess.exec(binary, ["covey", "server"] + words.dropFirst()))\n")
        return 1
    }

    package static func ownBinary() -> String? {
        bestEffort { try FileSystem.linkTarget("/proc/self/exe") }.flatMap { $0.isEmpty ? nil : $0 }
    }

    /// Like `ownBinary`, but still the original path after a package has replaced the file.
    package static func installedBinary() -> String? {
        ownBinary().map { $0.hasSuffix(" (deleted)") ? String($0.dropLast(10)) : $0 }
    }

    private static func variables() -> [String] {
        var names: [String] = []
        var next = unsafe environ
        while let entry = unsafe next.pointee {
            names.append(String(unsafe String(cString: entry).prefix { $0 != "=" }))
            unsafe next += 1
        }
        return names
    }
}
