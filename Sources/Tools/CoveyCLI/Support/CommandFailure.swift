// The error of a command that works without agents, with its exit code.

struct CommandFailure: Error {
    var code: Int32
    var text: String
}
