// One connection to a member. The member may close it in response to invalid input; it is then reopened.

import Glibc
import Primitives

struct FuzzAddress: CustomStringConvertible {
    let host: String
    let port: UInt16

    init?(_ text: String) {
        guard let colon = text.lastIndex(of: ":"), let port = UInt16(text[text.index(after: colon)...]) else { return nil }
        host = String(text[..<colon])
        self.port = port
    }

    var description: String { "\(host):\(port)" }
}

protocol FuzzConnection: AnyObject {
    var address: FuzzAddress { get }
    var descriptor: Int32 { get }
    var isConnected: Bool { get }
    var wantsToWrite: Bool { get }
    var sent: UInt64 { get }
    var responded: UInt64 { get }
    var succeeded: UInt64 { get }
    func connect() -> Bool
    /// Writes as many requests as may be open.
    func fill(now: UInt64)
    /// Called when something can be read or written.
    func work(now: UInt64)
}

/// A non-blocking socket with a send buffer and a receive buffer.
struct BufferedSocket {
    private(set) var descriptor: Int32 = -1
    var output: [UInt8] = []
    var input: [UInt8] = []

    /// Retries for ten seconds. A member may refuse connections briefly, but it must not have crashed.
    mutating func connect(_ address: FuzzAddress) -> Bool {
        close()
        for _ in 0..<500 {
            descriptor = socket(AF_INET, Int32(SOCK_STREAM.rawValue), 0)
            var target = sockaddr_in()
            target.sin_family = sa_family_t(AF_INET)
            target.sin_port = address.port.bigEndian
            unsafe inet_pton(AF_INET, address.host, &target.sin_addr)
            let result = unsafe withUnsafePointer(to: &target) {
                unsafe $0.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                    unsafe Glibc.connect(descriptor, $0, socklen_t(MemoryLayout<sockaddr_in>.size))
                }
            }
            if result == 0 {
                _ = fcntl(descriptor, F_SETFL, O_NONBLOCK)
                return true
            }
            close()
            usleep(20_000)
        }
        return false
    }

    mutating func close() {
        if descriptor >= 0 { Glibc.close(descriptor) }
        descriptor = -1
        output = []
        input = []
    }

    /// Writes and reads once. Returns false if the connection was closed.
    mutating func work() -> Bool {
        if !output.isEmpty {
            let count = unsafe output.withUnsafeBytes { unsafe write(descriptor, $0.baseAddress!, $0.count) }
            if count > 0 { output.removeSubrange(..<count) } else if errno != EAGAIN { return false }
        }
        var chunk = [UInt8](repeating: 0, count: 1 << 16)
        let count = unsafe read(descriptor, &chunk, chunk.count)
        if count > 0 { input += chunk[..<count] }
        return count > 0 || count < 0 && errno == EAGAIN
    }
}
