// version and completion: commands about the tool itself.

import CLI
import EtcdToolSupport

enum VersionAndCompletionCommands {
    static func version(_ invocation: CtlInvocation) {
        let name = invocation.root.name
        let level = invocation.release.reportedVersion
        invocation.console.line("\(name) version: \(CtlVersion.shown(name, invocation.release))")
        if !invocation.console.isEtcdctl { invocation.console.line("Emulated etcdctl: \(level.release)") }
        invocation.console.line("API version: \(level.name)")
    }

    static func completion(_ invocation: CtlInvocation) throws(ToolError) {
        let names = Shell.allCases.map(\.rawValue).joined(separator: ", ")
        let word = try invocation.singleArgument("completion needs the name of a shell: \(names)")
        guard let shell = Shell(rawValue: word) else {
            throw .arguments("no completion for the shell \(GoStrconv.quote(word)), only for \(names)")
        }
        invocation.console.out(ShellCompletion(root: invocation.root).script(for: shell))
    }
}
