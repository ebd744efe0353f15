// Runs a program that reads a signing request and prints the certificate. Its stderr goes only to the agent's journal, because it may
// contain secrets.

import Host
import IO
import Linux

struct CommandIssuer: ExternalIssuer {
    private let program: String
    private let timeoutSeconds: Int

    init(_ settings: IssuerSettings) throws {
        try settings.allowOnly(["command"])
        (program, timeoutSeconds) = (try settings.text("command"), try settings.timeoutSeconds())
        guard program.hasPrefix("/") else { throw settings.error("command must be an absolute path") }
    }

    func sign(_ request: IssuerRequest) throws -> [UInt8] {
        try IssuerSettings.requireProtected(program)
        let words = [program, request.kind.rawValue, String(request.lifetimeSeconds)]
        let result = try PipedProcess.run(words, input: request.pem, within: UInt64(timeoutSeconds) * 1_000_000_000)
        guard !result.timedOut else { throw IssuerError("\(program) did not finish within \(timeoutSeconds)s") }
        switch result.outcome {
        case .exited(0): return result.output
        case .exited(let code): throw IssuerError("\(program) exited with code \(code); its messages are in the agent's journal")
        case .killed(let signal): throw IssuerError("\(program) was killed by signal \(signal)")
        }
    }
}
