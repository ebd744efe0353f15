// Writes log lines without blocking to a reader that may be slow: a terminal, a pipe or the journal. If the server blocked, Ctrl-S, a full
// pipe or a hanging journal would cost a member its leadership. Lines that cannot be written yet are queued for a background thread. Beyond
// a limit they are dropped, and their number is logged.

import Glibc
import Linux
import Primitives

final class NonblockingLogWriter: Sendable {
    static let bytesMax = 1 << 20

    /// The result of a write.
    private enum Outcome { case written, wouldBlock, refused }

    private struct State {
        var waiting = Deque<Bytes>()
        /// How many bytes of the first queued line have already been written.
        var sentCount = 0
        var byteCount = 0
        var droppedCount = 0
        var hasWriterThread = false
    }

    private let state = Mutex(State())
    private let descriptor: Int32
    private let isSocket: Bool
    private let formatDropNotice: @Sendable (LogRecord) -> Bytes

    /// Takes ownership of a connected socket, and closes it in `deinit`.
    init(socket: Int32, formatDropNotice: @escaping @Sendable (LogRecord) -> Bytes) {
        descriptor = socket
        isSocket = true
        self.formatDropNotice = formatDropNotice
    }

    /// Opens a separate descriptor for the same file as `shared`, because setting O_NONBLOCK on `shared` would also affect its other users,
    /// such as the shell. Nil for regular files, which have no slow reader, and for descriptors that cannot be reopened.
    init?(besides shared: Int32, formatDropNotice: @escaping @Sendable (LogRecord) -> Bytes) {
        var status = stat()
        guard unsafe fstat(shared, &status) == 0 else { return nil }
        self.formatDropNotice = formatDropNotice
        switch status.st_mode & S_IFMT {
        case S_IFSOCK:
            isSocket = true
            descriptor = fcntl(shared, F_DUPFD_CLOEXEC, 3)
        case S_IFIFO, S_IFCHR:
            isSocket = false
            descriptor = bestEffort { try FileSystem.openDescriptor("/proc/self/fd/\(shared)", O_WRONLY | O_NONBLOCK | O_NOCTTY) } ?? -1
        default: return nil
        }
        if descriptor < 0 { return nil }
    }

    deinit { close(descriptor) }

    /// Returns false if the line can never be delivered, because it is too long for a datagram or the reader is gone.
    @discardableResult func write(_ line: Bytes) -> Bool {
        state.withLock { state in
            if state.waiting.isEmpty {
                switch send(line, &state.sentCount) {
                case .written: return true
                case .refused: return false
                case .wouldBlock: break
                }
            }
            // A line that exceeds the limit by itself may already be partly written, so it is queued whole.
            if state.waiting.isEmpty || state.byteCount + line.count <= NonblockingLogWriter.bytesMax {
                reportDroppedLines(&state)
                enqueue(line, &state)
            } else {
                state.droppedCount += 1
            }
            if !state.hasWriterThread {
                state.hasWriterThread = true
                BackgroundThread(name: "log-writer") { [self] in while !flush(within: 1_000) {} }.detach()
            }
            return true
        }
    }

    /// Flushes queued lines before the process exits, for at most one second.
    func finish() {
        let end = Clock.monotonic() + 1_000_000_000
        while !state.withLock({ $0.waiting.isEmpty }), Clock.monotonic() < end { _ = flush(within: 100) }
    }

    private func enqueue(_ line: Bytes, _ state: inout State) {
        state.byteCount += line.count
        state.waiting.append(line)
    }

    private func reportDroppedLines(_ state: inout State) {
        guard state.droppedCount > 0 else { return }
        let record = LogRecord(
            level: .warn, time: Clock.wall(), file: #fileID, line: #line, message: "dropped log lines because the log's reader is too slow",
            fields: [("count", .integer(state.droppedCount))])
        state.droppedCount = 0
        enqueue(formatDropNotice(record), &state)
    }

    /// Waits until the descriptor is writable, and writes as much as possible. Returns true when the queue is empty.
    private func flush(within milliseconds: Int32) -> Bool {
        var pollEntry = pollfd(fd: descriptor, events: Int16(POLLOUT), revents: 0)
        _ = unsafe poll(&pollEntry, 1, milliseconds)
        let (isDone, hasMoved) = state.withLock { state in
            let before = (state.waiting.count, state.sentCount)
            while let line = state.waiting.first {
                if send(line, &state.sentCount) == .wouldBlock { return (false, before != (state.waiting.count, state.sentCount)) }
                state.byteCount -= line.count
                _ = state.waiting.removeFirst()
                if state.waiting.isEmpty { reportDroppedLines(&state) }
            }
            state.hasWriterThread = false
            return (true, true)
        }
        // A terminal with only one byte of buffer space polls as writable but accepts nothing, so avoid spinning.
        if !hasMoved { usleep(10_000) }
        return isDone
    }

    private func send(_ line: Bytes, _ sentCount: inout Int) -> Outcome {
        unsafe line.withUnsafeBytes { buffer in
            while sentCount < buffer.count {
                let rest = unsafe UnsafeRawBufferPointer(rebasing: buffer[sentCount...])
                let count =
                    unsafe isSocket
                    ? Glibc.send(descriptor, rest.baseAddress, rest.count, Int32(MSG_DONTWAIT | MSG_NOSIGNAL))
                    : Glibc.write(descriptor, rest.baseAddress, rest.count)
                if count < 0 && errno == EINTR { continue }
                if count < 0 && errno == EAGAIN { return .wouldBlock }
                if count <= 0 {
                    sentCount = 0
                    return .refused
                }
                sentCount += count
            }
            sentCount = 0
            return .written
        }
    }
}
