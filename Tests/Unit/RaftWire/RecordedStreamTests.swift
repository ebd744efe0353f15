// Tests the codecs with recordings of real members. What they sent is decoded correctly however it is split, and what we would have
// sent instead is identical to the byte.

import Primitives
import Raft
import RaftWire
import Testing

struct RecordedStream: CustomTestStringConvertible, Sendable {
    struct Frame: Sendable {
        var bytes: Bytes
        var content: String
    }

    var name: String
    var server = MemberID.none
    var reader = MemberID.none
    var frames: [Frame] = []
    var testDescription: String { name }

    init(_ name: String) {
        self.name = name
        for line in RecordedFile.text(name + ".txt").split(separator: "\n") {
            let words = line.split(separator: " ", maxSplits: 1)
            if line.hasPrefix("# server ") {
                let words = line.split(separator: " ")
                server = MemberID(UInt64(words[2], radix: 16)!)
                reader = MemberID(UInt64(words[4], radix: 16)!)
            } else if !line.hasPrefix("#") {
                frames.append(Frame(bytes: Hexadecimal.decode(String(words[0]))!, content: String(words[1])))
            }
        }
    }

    static let messages = [
        "message-stream-3.5.1-follower-to-leader", "message-stream-3.5.1-leader-to-follower",
        "message-stream-mixed-3.4.23-leader-to-3.5.1-follower", "message-stream-mixed-3.5.1-follower-to-3.4.23-leader",
        "message-stream-3.7.1-follower-to-leader", "message-stream-mixed-3.6.14-follower-to-3.7.1-leader",
    ].map { RecordedStream($0) }

    static let appends = [
        "append-stream-3.5.1-idle-then-leader", "append-stream-3.5.1-leader-to-follower",
        "append-stream-mixed-3.4.23-leader-to-3.5.1-follower", "append-stream-3.7.1-idle-then-leader",
    ].map { RecordedStream($0) }

    var bytes: Bytes { frames.flatMap(\.bytes) }

    /// Later releases leave out numbers that are 0, and empty snapshots. We write them: every release reads that.
    var isWrittenAsOurs: Bool { !name.contains("3.6.14") && !name.contains("3.7.1") }
}

func describe(_ entries: [Entry]) -> String {
    if entries.isEmpty { return "-" }
    return entries.map { entry in
        "\(entry.kind.rawValue)/\(entry.term)/\(entry.index)/\(entry.data.map { Hexadecimal.encode($0) } ?? "-")"
    }.joined(separator: ",")
}

func describe(_ message: Message) -> String {
    let context = message.context.isEmpty ? "-" : Hexadecimal.encode(message.context)
    return "\(message.kind) \(message.to) \(message.from) \(message.term) \(message.logTerm) \(message.index) "
        + "\(message.commit) \(message.reject ? 1 : 0) \(message.rejectHint) \(context) \(describe(message.entries))"
}

/// Cuts bytes into chunks of random length.
func chunks(_ bytes: Bytes, seed: UInt64, max: Int) -> [Bytes] {
    var random = SeededRandom(seed: seed)
    var all: [Bytes] = []
    var at = 0
    while at < bytes.count {
        let count = min(Int.random(in: 1...max, using: &random), bytes.count - at)
        all.append(Array(bytes[at..<at + count]))
        at += count
    }
    return all
}

@Suite struct RecordedStreamTests {
    @Test(arguments: RecordedStream.messages) func `message streams are decoded and re-encoded byte for byte`(
        _ stream: RecordedStream
    ) throws {
        for (seed, max) in [(1, 1), (2, 7), (3, 300), (4, 100_000)] {
            var decoder = MessageStreamDecoder()
            var found: [String] = []
            for chunk in chunks(stream.bytes, seed: UInt64(seed), max: max) {
                try decoder.feed(chunk.rawSpan) { found.append(describe($0)) }
            }
            #expect(found == stream.frames.map(\.content).filter { $0 != "link" }, "chunks of up to \(max)")
        }
        for frame in stream.frames where stream.isWrittenAsOurs {
            var ours: Bytes = []
            if frame.content == "link" {
                MessageStreamEncoder.appendLinkHeartbeat(to: &ours)
            } else {
                MessageStreamEncoder.append(try RaftMessageCodec.decode(Array(frame.bytes[8...]).rawSpan), to: &ours)
            }
            #expect(ours == frame.bytes)
        }
    }

    @Test(arguments: RecordedStream.appends) func `append streams are decoded and re-encoded byte for byte`(
        _ stream: RecordedStream
    ) throws {
        for (seed, max) in [(1, 1), (2, 7), (3, 300), (4, 100_000)] {
            var decoder = AppendStreamDecoder(from: stream.server, to: stream.reader)
            var found: [Message] = []
            for chunk in chunks(stream.bytes, seed: UInt64(seed), max: max) {
                try decoder.feed(chunk.rawSpan) { found.append($0) }
            }
            let frames = stream.frames.filter { $0.content != "link" }
            #expect(found.count == frames.count)
            var encoder = AppendStreamEncoder()
            for (message, frame) in zip(found, frames) {
                let content =
                    frame.content.hasPrefix("fast") ? "fast \(message.commit) \(describe(message.entries))" : describe(message)
                #expect(content == frame.content)
                #expect(message.from == stream.server && message.to == stream.reader)
                var ours: Bytes = []
                encoder.append(message, to: &ours)
                #expect(ours == frame.bytes || !stream.isWrittenAsOurs)
            }
        }
    }

    @Test(arguments: ["3.4.23", "3.5.1"]) func `the message before a snapshot's database`(_ version: String) throws {
        let body = RecordedFile.bytes("snapshot-post-\(version).bin")
        let length = body.prefix(8).reduce(0) { $0 << 8 | Int($1) }
        let bytes = Array(body[8..<8 + length])
        let message = try RaftMessageCodec.decode(bytes.rawSpan)
        #expect(message.kind == .snapshot)
        let snapshot = try #require(message.snapshot)
        #expect(snapshot.metadata.index > 0 && snapshot.metadata.confState.voters.count >= 1)
        #expect(snapshot.data.first == 0x7b)
        #expect(RaftMessageCodec.size(message) == bytes.count)
        var ours: Bytes = []
        RaftMessageCodec.append(message, to: &ours)
        #expect(ours == bytes)
    }
}
