// The client's side of SFTP version 3 over the pipes of `ssh`, as far as storing files needs it (draft-ietf-secsh-filexfer-02).
// Most requests wait for their response before the next is sent. Only reads and writes of file chunks are pipelined.
//
//     length u32 | type u8 | id u32 | ...       strings: length u32 and bytes

import CLinux
import Glibc
import Linux
import Primitives

enum SFTPFailure: Error, Equatable, CustomStringConvertible {
    /// `ssh` is not installed.
    case notStarted(SystemError)
    /// The connection has ended, or there never was one.
    case lost(String)
    /// The host is reachable but refused the login.
    case refusedByHost(String)
    /// The host key is unknown, or differs from the known one.
    case hostKey(isKnown: Bool, String)
    case malformed
    case status(code: UInt32, String)

    var isMissing: Bool { if case .status(2, _) = self { true } else { false } }
    /// Whether the session can no longer be used.
    var isLost: Bool { if case .status = self { false } else { true } }
    /// Whether another attempt may succeed.
    var isTransient: Bool { if case .lost = self { true } else { false } }

    var description: String {
        switch self {
        case .notStarted(let error): "\(error); install openssh-client"
        case .lost(let why), .refusedByHost(let why), .hostKey(_, let why): why
        case .malformed: "invalid SFTP response; output from a login script can cause this"
        case .status(let code, let text): text.isEmpty ? "status \(code)" : text
        }
    }
}

final class SFTPSession {
    struct Entry: Equatable {
        var name: String
        var isDirectory: Bool
        var bytes: Int64
        var modifiedSeconds: Int64
    }

    enum Access { case reading, newFile, writing }

    private let process: pid_t
    private let input: Int32
    private let output: Int32
    /// The standard error of ssh.
    private let standardError: Int32
    /// ssh notices a dead host, but not a server that hangs on its disk.
    private let timeoutSeconds: Int32
    private var id: UInt32 = 0

    /// The size of one read or write request, which every SFTP server accepts.
    private static let chunkBytes = 32 << 10
    private static let chunksAtOnce = 32
    /// The maximum size of a response packet.
    private static let packetBytesMax = 1 << 20

    init(_ words: [String], timeoutSeconds: Int32 = 60) throws(SFTPFailure) {
        self.timeoutSeconds = timeoutSeconds
        var down: [Int32] = [-1, -1]
        var up: [Int32] = [-1, -1]
        var aside: [Int32] = [-1, -1]
        guard unsafe covey_pipe(&down) == 0, unsafe covey_pipe(&up) == 0, unsafe covey_pipe(&aside) == 0 else {
            throw .notStarted(SystemError("pipe"))
        }
        var actions = unsafe posix_spawn_file_actions_t()
        unsafe posix_spawn_file_actions_init(&actions)
        defer { unsafe posix_spawn_file_actions_destroy(&actions) }
        unsafe posix_spawn_file_actions_adddup2(&actions, down[0], 0)
        unsafe posix_spawn_file_actions_adddup2(&actions, up[1], 1)
        unsafe posix_spawn_file_actions_adddup2(&actions, aside[1], 2)
        let (process, code) = unsafe ProcessSpawner.spawn(words[0], words, actions: &actions, searchesPath: true, isGroup: false)
        for end in [down[0], up[1], aside[1]] { Glibc.close(end) }
        guard code == 0 else {
            for end in [down[1], up[0], aside[0]] { Glibc.close(end) }
            throw .notStarted(SystemError("start", words[0], code: code))
        }
        signal(SIGPIPE, SIG_IGN)
        _ = fcntl(down[1], F_SETFL, O_NONBLOCK)
        (self.process, input, output, self.standardError) = (process, down[1], up[0], aside[0])
        try send([1, 0, 0, 0, 3])
        guard let version = try packet().first, version == 2 else { throw .malformed }
    }

    deinit {
        for end in [input, output, standardError] { Glibc.close(end) }
        kill(process, SIGTERM)
        var status: Int32 = 0
        while unsafe waitpid(process, &status, 0) < 0, errno == EINTR {}
    }

    // MARK: Requests

    func list(_ path: String) throws(SFTPFailure) -> [Entry] {
        let handle = try string(of: call(11, text(path)), kind: 102)
        var found: [Entry] = []
        while true {
            var response = try call(12, bytes(handle))
            guard response.kind == 104 else {
                try close(handle)
                // Code 1 means the end of the list.
                if response.kind == 101, try response.rest.number() == 1 { return found }
                throw try response.failure()
            }
            for _ in 0..<(try response.rest.number()) {
                let name = String(decoding: try response.rest.string(), as: UTF8.self)
                _ = try response.rest.string()
                let facts = try response.rest.attributes()
                found.append(
                    Entry(name: name, isDirectory: facts.mode & 0o170000 == 0o040000, bytes: facts.bytes, modifiedSeconds: facts.modified))
            }
        }
    }

    func open(_ path: String, _ access: Access) throws(SFTPFailure) -> [UInt8] {
        // The flags are 1 to read, 2 to write, 8 to create and 16 to truncate. They are followed by the mode of a new file.
        let flags: UInt32 =
            switch access {
            case .reading: 1
            case .newFile: 2 | 8 | 16
            case .writing: 2
            }
        return try string(of: call(3, text(path) + Self.number(flags) + Self.number(4) + Self.number(0o600)), kind: 102)
    }

    func close(_ handle: [UInt8]) throws(SFTPFailure) { try done(call(4, bytes(handle))) }
    func remove(_ path: String) throws(SFTPFailure) { try done(call(13, text(path))) }
    func makeDirectory(_ path: String) throws(SFTPFailure) { try done(call(14, text(path) + Self.number(4) + Self.number(0o700))) }

    func size(_ path: String) throws(SFTPFailure) -> UInt64 {
        var response = try call(17, text(path))
        guard response.kind == 105 else { throw try response.failure() }
        return UInt64(try response.rest.attributes().bytes)
    }

    /// Renames a file over another, atomically if the server supports that. Otherwise the old file is deleted first, because a plain SFTP
    /// rename fails if the name exists.
    func rename(_ old: String, over new: String) throws(SFTPFailure) {
        do throws(SFTPFailure) { return try done(call(200, text("posix-rename@openssh.com") + text(old) + text(new))) } catch {
            guard case .status(8, _) = error else { throw error }
        }
        do throws(SFTPFailure) { try remove(new) } catch { if !error.isMissing { throw error } }
        try done(call(18, text(old) + text(new)))
    }

    /// Returns fewer bytes only at the end of the file.
    func read(_ handle: [UInt8], at offset: UInt64, count: Int) throws(SFTPFailure) -> [UInt8] {
        var found: [UInt8] = []
        while found.count < count {
            let starts = stride(from: found.count, to: count, by: Self.chunkBytes).prefix(Self.chunksAtOnce)
            for start in starts {
                try send(
                    request(5, bytes(handle) + Self.wide(offset + UInt64(start)) + Self.number(UInt32(min(Self.chunkBytes, count - start))))
                )
            }
            var isShort = false
            for start in starts {
                var response = try Response(packet())
                // After a short read the following responses have the wrong offsets, so their chunks are requested again.
                if isShort { continue }
                if response.kind == 103 {
                    let chunk = try response.rest.string()
                    found += chunk
                    isShort = chunk.count < min(Self.chunkBytes, count - start)
                } else {
                    guard response.kind == 101, try response.rest.peeked() == 1 else { throw try response.failure() }
                    // At the end of the file, the remaining responses still have to be read.
                    for _ in starts.drop(while: { $0 <= start }) { _ = try packet() }
                    return found
                }
            }
        }
        return found
    }

    func write(_ handle: [UInt8], at offset: UInt64, _ content: [UInt8]) throws(SFTPFailure) {
        var waiting = 0
        for start in stride(from: 0, to: content.count, by: Self.chunkBytes) {
            let chunk = Array(content[start..<min(start + Self.chunkBytes, content.count)])
            try send(request(6, bytes(handle) + Self.wide(offset + UInt64(start)) + bytes(chunk)))
            waiting += 1
            if waiting == Self.chunksAtOnce {
                try done(Response(packet()))
                waiting -= 1
            }
        }
        for _ in 0..<waiting { try done(Response(packet())) }
    }

    // MARK: Packets

    struct Response {
        var kind: UInt8
        var rest: Reader

        init(_ packet: [UInt8]) throws(SFTPFailure) {
            guard packet.count >= 5 else { throw .malformed }
            kind = packet[0]
            rest = Reader(bytes: packet, at: 5)
        }

        mutating func failure() throws(SFTPFailure) -> SFTPFailure {
            guard kind == 101 else { return .malformed }
            let code = try rest.number()
            return .status(code: code, String(decoding: try rest.string(), as: UTF8.self))
        }
    }

    struct Reader {
        var bytes: [UInt8]
        var at: Int

        mutating func number() throws(SFTPFailure) -> UInt32 {
            guard bytes.count - at >= 4 else { throw .malformed }
            defer { at += 4 }
            return bytes[at..<at + 4].reduce(0) { $0 << 8 | UInt32($1) }
        }

        func peeked() throws(SFTPFailure) -> UInt32 {
            var copy = self
            return try copy.number()
        }

        mutating func string() throws(SFTPFailure) -> [UInt8] {
            let count = Int(try number())
            guard bytes.count - at >= count else { throw .malformed }
            defer { at += count }
            return Array(bytes[at..<at + count])
        }

        mutating func attributes() throws(SFTPFailure) -> (bytes: Int64, mode: UInt32, modified: Int64) {
            let flags = try number()
            var found: (bytes: Int64, mode: UInt32, modified: Int64) = (0, 0, 0)
            if flags & 1 != 0 { found.bytes = Int64(try number()) << 32 | Int64(try number()) }
            if flags & 2 != 0 { (_, _) = (try number(), try number()) }
            if flags & 4 != 0 { found.mode = try number() }
            if flags & 8 != 0 { (_, found.modified) = (try number(), Int64(try number())) }
            if flags & 0x8000_0000 != 0 { for _ in 0..<(try number()) { (_, _) = (try string(), try string()) } }
            return found
        }
    }

    private func call(_ kind: UInt8, _ content: [UInt8]) throws(SFTPFailure) -> Response {
        try send(request(kind, content))
        return try Response(packet())
    }

    private func request(_ kind: UInt8, _ content: [UInt8]) -> [UInt8] {
        id &+= 1
        return [kind] + Self.number(id) + content
    }

    private func done(_ response: Response) throws(SFTPFailure) {
        var response = response
        guard response.kind == 101, try response.rest.peeked() == 0 else { throw try response.failure() }
    }

    private func string(of response: Response, kind: UInt8) throws(SFTPFailure) -> [UInt8] {
        var response = response
        guard response.kind == kind else { throw try response.failure() }
        return try response.rest.string()
    }

    private static func number(_ value: UInt32) -> [UInt8] { (0..<4).map { UInt8(truncatingIfNeeded: value >> UInt32(24 - 8 * $0)) } }
    private static func wide(_ value: UInt64) -> [UInt8] { number(UInt32(value >> 32)) + number(UInt32(truncatingIfNeeded: value)) }
    private func bytes(_ value: [UInt8]) -> [UInt8] { Self.number(UInt32(value.count)) + value }
    private func text(_ value: String) -> [UInt8] { bytes(Array(value.utf8)) }

    private func send(_ packet: [UInt8]) throws(SFTPFailure) {
        let whole = Self.number(UInt32(packet.count)) + packet
        var done = 0
        while done < whole.count {
            try wait(for: POLLOUT, on: input)
            let count = unsafe whole.withUnsafeBytes { unsafe Glibc.write(input, $0.baseAddress! + done, $0.count - done) }
            if count < 0 && (errno == EINTR || errno == EAGAIN) { continue }
            guard count > 0 else { throw ended() }
            done += count
        }
    }

    private func packet() throws(SFTPFailure) -> [UInt8] {
        let length = try receive(4).reduce(0) { $0 << 8 | Int($1) }
        guard length > 0, length <= Self.packetBytesMax else { throw .malformed }
        return try receive(length)
    }

    private func receive(_ count: Int) throws(SFTPFailure) -> [UInt8] {
        var bytes = [UInt8](repeating: 0, count: count)
        var done = 0
        while done < count {
            try wait(for: POLLIN, on: output)
            let got = unsafe bytes[done...].withUnsafeMutableBytes { unsafe Glibc.read(output, $0.baseAddress, $0.count) }
            if got < 0 && errno == EINTR { continue }
            guard got > 0 else { throw ended() }
            done += got
        }
        return bytes
    }

    private func wait(for event: Int32, on descriptor: Int32) throws(SFTPFailure) {
        var entry = pollfd(fd: descriptor, events: Int16(event), revents: 0)
        while case let ready = unsafe poll(&entry, 1, timeoutSeconds * 1000), ready <= 0 {
            if ready == 0 { throw .lost("the SFTP server has not responded for \(timeoutSeconds) s") }
            guard errno == EINTR else { throw .lost("\(SystemError("poll"))") }
        }
    }

    /// ssh uses one exit code for all failures. Only its messages distinguish a refused login from a lost connection.
    private func ended() -> SFTPFailure {
        _ = fcntl(standardError, F_SETFL, O_NONBLOCK)
        // ssh prints the reason and then ends; the pipe closes a moment later.
        var pollEntry = pollfd(fd: standardError, events: Int16(POLLIN), revents: 0)
        _ = unsafe poll(&pollEntry, 1, 1000)
        var buffer = [UInt8](repeating: 0, count: 8192)
        let count = unsafe Glibc.read(standardError, &buffer, buffer.count)
        let lines = String(decoding: buffer.prefix(max(0, count)), as: UTF8.self).split(whereSeparator: \.isNewline)
        let text = lines.suffix(3).joined(separator: "; ").filter { $0 != "\r" }
        if has(text, "Host key verification failed") { return .hostKey(isKnown: has(text, "has changed"), text) }
        if ["Permission denied", "not known", "bad permissions"].contains(where: { has(text, $0) }) {
            return .refusedByHost(text + " — to reproduce, run as the same user: ssh -o BatchMode=yes -s HOST sftp")
        }
        return .lost(text.isEmpty ? "the connection was closed" : text)
    }

    private func has(_ text: String, _ part: String) -> Bool {
        text.indices.contains { text[$0...].hasPrefix(part) }
    }
}
