/// From sysexits.h.
enum ExitCode {
    static let configuration: Int32 = 78
}
