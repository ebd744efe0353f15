// Becomes root on a host. What its sudo demands is learned from the first refusal. The password is asked for once, is kept only in this
// process, and reaches sudo through pipes, and only on the hosts that want one.

import Advice
import Glibc
import IO
import Inventory
import Linux
import Operations

struct Sudo: Sendable, Equatable {
    var needsPassword = false
    var needsTerminal = false

    /// The exit codes of the script when sudo refuses, when it forbids starting programs, and when no terminal can be made.
    static let refusal: Int32 = 77
    static let noexec: Int32 = 78
    static let noTerminal: Int32 = 79
    /// Encloses the command's output, because a login shell may print anything before and after it.
    static let delimiter = "::covey-output::"

    /// By address.
    static let known = Mutex<[String: Sudo]>([:])
    private static let password = Mutex<Result<[UInt8], OperationError>?>(nil)

    /// The command line for the user's shell. If `needsPassword`, the first line of its input is the password.
    func commandLine(_ words: [String]) -> String {
        // The administrator's umask and PATH must not change what is installed.
        let asRoot = #"umask 022; PATH=\#(InstallationLayout.searchPath); env true 2> /dev/null || exit \#(Self.noexec); exec "$@""#
        let sudo = needsPassword ? "sudo -k -S -p ''" : "sudo -n"
        // printf is built into the shell, so its arguments are on no command line.
        let password = #"printf '%s\n' "$password""#
        // With log_input, sudo consumes input that its command never reads.
        let check = needsPassword ? "IFS= read -r password; \(password) | LC_ALL=C \(sudo) true" : "LC_ALL=C \(sudo) true < /dev/null"
        let run = needsPassword ? #"{ \#(password); cat; } | \#(sudo) "$@""# : #"\#(sudo) "$@""#
        let script = """
            if [ "$(id -u)" = 0 ]; then run() { "$@"; }; else \(check) || exit \(Self.refusal); run() { \(run); }; fi; \
            printf \(Self.delimiter); run "$@"; status=$?; printf \(Self.delimiter); exit $status
            """
        let line = Self.line(["sh", "-c", script, "sh", "sh", "-c", asRoot, "sh"] + words)
        guard needsTerminal else { return line }
        // The data bypasses the terminal, which would change it.
        let inTerminal = """
            command -v script > /dev/null || exit \(Self.noTerminal); \
            SHELL=/bin/sh exec script -qec "$1 <&3 >&4 2>&5" /dev/null 3<&0 4>&1 5>&2 < /dev/null > /dev/null
            """
        return Self.line(["sh", "-c", inTerminal, "sh", line])
    }

    static func line(_ words: [String]) -> String { words.map(ShellQuoting.quoted).joined(separator: " ") }

    /// What to try after a refusal with these messages; unchanged if nothing helps.
    func adapted(to messages: [Substring]) -> Sudo {
        func says(_ phrases: String...) -> Bool { messages.contains { line in phrases.contains { line.contains($0) } } }
        return Sudo(
            needsPassword: needsPassword || says("a password is required", "authentication is required"),
            needsTerminal: needsTerminal || says("must have a tty"))
    }

    /// What precedes the command's own input.
    func input(for host: Inventory.Host) throws -> [UInt8] {
        guard needsPassword else { return [] }
        let result = Self.password.withLock { password in
            let result = password ?? Result { () throws(OperationError) in try Self.askForPassword() }
            password = result
            return result
        }
        do throws(OperationError) { return try result.get() + [0x0a] } catch {
            throw OperationError(.refused, text: "\(host.name) (\(host.address)): \(error.text)")
        }
    }

    private static func askForPassword() throws(OperationError) -> [UInt8] {
        let prompt = "Password for sudo on the hosts: "
        if let program = ProcessEnvironment["SUDO_ASKPASS"] {
            let result: PipedProcess.Result
            do throws(SystemError) { result = try PipedProcess.run([program, prompt], input: []) } catch {
                throw OperationError(text: "SUDO_ASKPASS: \(error)")
            }
            guard result.outcome == .exited(0) else { throw OperationError(text: "SUDO_ASKPASS: \(program) has failed: \(result.outcome)") }
            return Array(result.output.prefix { $0 != 0x0a })
        }
        guard StandardStreams.isTerminal(STDIN_FILENO) else {
            throw OperationError(
                text: "the user may not use sudo without a password, and there is no terminal to ask for it.\n"
                    + "  Run the command in a terminal, or set SUDO_ASKPASS to a program that prints the password.")
        }
        let line = StandardStreams.withoutEcho {
            TerminalOutput.error(prompt)
            return StandardInput().readLine()
        }
        TerminalOutput.error("\n")
        guard let line else { throw OperationError(text: "sudo needs a password, and none was entered") }
        return line
    }
}
