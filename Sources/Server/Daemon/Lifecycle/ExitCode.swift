/// The server's exit codes, with the values of sysexits.h.
enum ExitCode {
    static let configuration: Int32 = 78
}
