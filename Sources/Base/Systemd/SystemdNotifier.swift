// The sd_notify protocol: reports readiness, shutdown, status, watchdog pings and timeout extensions to systemd. Each message is one
// datagram to NOTIFY_SOCKET. Without that variable every call succeeds and does nothing, as in etcd.

import Glibc
import Linux
import Primitives

package struct SystemdNotifier: Sendable {
    /// Nil when the process was not started by systemd.
    private let address: SocketAddress?
    /// The exact length of an abstract socket address (`@name`), which is needed because such a name has no terminator.
    private let addressLength: UInt32?
    /// The watchdog timeout in nanoseconds. Call `watchdog()` at half this interval.
    package let watchdogInterval: UInt64?

    /// Reads NOTIFY_SOCKET, WATCHDOG_USEC and WATCHDOG_PID. The variables are kept for child processes that need them.
    package init() {
        self.init(
            socket: SystemdNotifier.environment("NOTIFY_SOCKET"), watchdog: SystemdNotifier.environment("WATCHDOG_USEC"),
            watchdogProcess: SystemdNotifier.environment("WATCHDOG_PID"))
    }

    package init(socket: String?, watchdog: String? = nil, watchdogProcess: String? = nil) {
        let isAbstract = socket?.hasPrefix("@") == true
        let path = isAbstract ? socket.map { "\0" + $0.dropFirst() } : socket
        address = path.flatMap { $0.isEmpty ? nil : SocketAddress.unix($0) }
        addressLength = isAbstract ? path.map { UInt32(2 + $0.utf8.count) } : nil
        let isOurs = watchdogProcess.map { $0 == String(getpid()) } ?? true
        watchdogInterval = isOurs ? watchdog.flatMap(UInt64.init).flatMap { $0 > 0 ? $0 * 1000 : nil } : nil
    }

    package var isPresent: Bool { address != nil }

    package func ready(status: String = "") throws(SystemError) {
        try send("READY=1" + (status.isEmpty ? "" : "\nSTATUS=\(oneLine(status))"))
    }

    /// Sets the text in `systemctl status`: role, lag, size, and the remaining days of certificates.
    package func status(_ text: String) throws(SystemError) { try send("STATUS=\(oneLine(text))") }

    package func stopping(status: String = "") throws(SystemError) {
        try send("STOPPING=1" + (status.isEmpty ? "" : "\nSTATUS=\(oneLine(status))"))
    }

    package func watchdog() throws(SystemError) { try send("WATCHDOG=1") }

    /// Asks for at least this much more time when starting or stopping takes longer than the unit allows.
    package func extendTimeout(by nanoseconds: UInt64) throws(SystemError) {
        try send("EXTEND_TIMEOUT_USEC=\(nanoseconds / 1000)")
    }

    /// Names the process that systemd should watch from now on.
    package func mainProcess(_ pid: Int32) throws(SystemError) { try send("MAINPID=\(pid)") }

    /// Removes line breaks, because each would begin another assignment.
    private func oneLine(_ text: String) -> String { String(text.map { $0.isNewline ? " " : $0 }) }

    /// Stays open after the first message. A process whose clients hold all of its descriptors must still ping the watchdog.
    private static let descriptor: Result<Int32, SystemError> = {
        let descriptor = Glibc.socket(AF_UNIX, Int32(SOCK_DGRAM.rawValue) | Int32(SOCK_CLOEXEC.rawValue), 0)
        return descriptor >= 0 ? .success(descriptor) : .failure(SystemError("socket", "NOTIFY_SOCKET"))
    }()

    private func send(_ message: String) throws(SystemError) {
        guard let address else { return }
        let descriptor = try Self.descriptor.get()
        let bytes = Array(message.utf8)
        let sent = unsafe address.withSockaddr { pointer, length in
            unsafe bytes.withUnsafeBytes { buffer in
                unsafe sendto(
                    descriptor, buffer.baseAddress, buffer.count, Int32(MSG_NOSIGNAL),
                    pointer.assumingMemoryBound(to: sockaddr.self), addressLength ?? length)
            }
        }
        guard sent == bytes.count else { throw SystemError("sendto", address.description) }
    }

    private static func environment(_ name: String) -> String? {
        guard let value = unsafe getenv(name) else { return nil }
        return unsafe String(cString: value)
    }
}
