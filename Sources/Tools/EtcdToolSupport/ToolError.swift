// The failure of a ctl or util command: an exit code and a message. The codes are etcdctl's.

import GRPC

package struct ToolError: Error, Equatable, Sendable {
    package enum ExitCode: Int32, Sendable {
        /// A request failed, a command or flag is unknown, or a flag conflicts with the environment.
        case error = 1
        /// Connecting or logging in failed.
        case badConnection = 2
        /// A line of input is invalid.
        case badInput = 3
        /// A flag has a value that is not supported.
        case badFeature = 4
        /// The server cancelled a long-running request, or a stream broke.
        case interrupted = 5
        /// The arguments are invalid.
        case badArguments = 128
    }

    package var code: Int32
    /// The error message; empty if the command has already printed it.
    package var message: String
    /// A suggested remedy. Under etcdctl's name it goes to a separate log line, so that the text that scripts match is unchanged.
    package var advice = ""

    package init(_ exit: ExitCode, _ message: String, advice: String = "") {
        code = exit.rawValue
        self.message = message
        self.advice = advice
    }

    package init(code: Int32, _ message: String = "") {
        self.code = code
        self.message = message
    }

    /// Creates the failure for an error response.
    package init(_ status: GRPCStatus, exit: ExitCode = .error) { self.init(exit, status.shown) }

    package static func arguments(_ message: String) -> ToolError { ToolError(.badArguments, message) }
}

extension GRPCStatus {
    /// The text that etcd's tools print: only the message for etcd's own errors and for deadlines, otherwise also the code.
    var shown: String {
        if code == .deadlineExceeded { return "context deadline exceeded" }
        if message.hasPrefix("etcdserver: ") || message.hasPrefix("context ") { return message }
        return description
    }
}
