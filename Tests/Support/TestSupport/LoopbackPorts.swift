// Finds free ports on the loopback interface for servers that are about to start. It avoids the range from which the kernel assigns
// ports by itself, because such a port might be taken before the server starts.

import Glibc
import Linux

private let handedOut = Mutex<Set<Int>>([])
/// The sockets that hold this process's most recent port reservations. Older ones are released to bound the number of descriptors.
private let reservations = Mutex<[Int32]>([])
private let reservationsMax = 128
/// Replays of the etcdctl recordings listen on these ports.
private let recordedPorts = 27_700..<27_900

/// Returns unused loopback ports. No port is returned twice by this process.
package func freePorts(_ count: Int) -> [Int] { (0..<count).map { _ in freePort() } }

package func freePort() -> Int {
    while true {
        let port = Int.random(in: 10_240..<firstEphemeralPort)
        guard !recordedPorts.contains(port), handedOut.withLock({ $0.insert(port).inserted }) else { continue }
        if succeeds(port, { bind($0, $1, $2) }), reserve(port) { return port }
    }
}

/// Reserves the port among all test processes on the machine by binding an abstract Unix socket, as harness/addresses.py does.
private func reserve(_ port: Int) -> Bool {
    let name = Array("\0covey-tests/port/\(port)".utf8)
    var address = sockaddr_un()
    address.sun_family = sa_family_t(AF_UNIX)
    withUnsafeMutableBytes(of: &address.sun_path) { $0.copyBytes(from: name) }
    let descriptor = socket(AF_UNIX, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0)
    precondition(descriptor >= 0, "cannot create a socket to reserve a port: errno \(errno)")
    let length = socklen_t(MemoryLayout<sa_family_t>.size + name.count)
    let result = withUnsafePointer(to: &address) { $0.withMemoryRebound(to: sockaddr.self, capacity: 1) { bind(descriptor, $0, length) } }
    guard result == 0 else {
        close(descriptor)
        return false
    }
    reservations.withLock {
        $0.append(descriptor)
        if $0.count > reservationsMax { close($0.removeFirst()) }
    }
    return true
}

private let firstEphemeralPort: Int = {
    let first = CurrentProcess.text("/proc/sys/net/ipv4/ip_local_port_range").split(whereSeparator: \.isWhitespace).first
    // When there are too few ports below the range, there is no choice.
    return first.flatMap { Int($0) }.flatMap { $0 > 12_000 ? $0 : nil } ?? 65_536
}()

package func canConnect(port: Int) -> Bool { succeeds(port) { connect($0, $1, $2) } }

/// Whether a new socket may be bound or connected there.
private func succeeds(_ port: Int, _ call: (Int32, UnsafePointer<sockaddr>, socklen_t) -> Int32) -> Bool {
    let descriptor = socket(AF_INET, Int32(SOCK_STREAM.rawValue), 0)
    defer { close(descriptor) }
    var address = sockaddr_in()
    address.sin_family = sa_family_t(AF_INET)
    address.sin_addr.s_addr = UInt32(0x7f00_0001).bigEndian
    address.sin_port = UInt16(port).bigEndian
    return withUnsafePointer(to: &address) {
        $0.withMemoryRebound(to: sockaddr.self, capacity: 1) {
            call(descriptor, $0, socklen_t(MemoryLayout<sockaddr_in>.size)) == 0
        }
    }
}
