// du: shows which key prefixes use the most space. It reads all keys in pages of a few megabytes, so that it does not delay other clients.
// It works with both etcd and Covey members.

import CLI
import CoveyClient
import EtcdToolSupport
import JSON
import Primitives
import Protobuf

enum DiskUsageCommand {
    static func run(_ invocation: CtlInvocation) async throws(ToolError) {
        let values = invocation.values
        guard invocation.arguments.count <= 1 else {
            throw .arguments("du takes one prefix: \(invocation.arguments.joined(separator: " "))")
        }
        let separator = Bytes(values.text("separator").utf8)
        guard separator.count == 1 else { throw .arguments("--separator must be one byte, such as / or .") }
        let (depth, lines) = (values.integer("depth"), values.integer("lines"))
        guard (0...32).contains(depth) else { throw .arguments("--depth must be between 0 and 32") }
        guard (1...100_000).contains(lines) else { throw .arguments("--lines must be between 1 and 100000") }
        let prefix = Bytes((invocation.arguments.first ?? "").utf8)
        let session = try await CtlSession(invocation)
        let range = RequestedRange.prefix(prefix)
        var tally = PrefixUsageTally(
            prefix: prefix, separator: separator[0], depth: Int(depth), compacted: try await compactedRevision(session),
            linesMax: Int(lines))
        let isMoved = try await read(RangeRequest(key: range.key, rangeEnd: range.end), session) { tally.add($0) }
        let all = tally.end()
        session.console.endProgress()
        if values.text("output") == "json" || session.style.format == .json {
            session.console.line(json(all, leftOut: tally.leftOut, isMoved: isMoved).text())
        } else {
            session.console.out(ControlCharacterEscaping.of(text(all)))
        }
        if tally.leftOut > 0 { session.console.warn("\(tally.leftOut) smaller prefixes are not shown; see --lines and --depth") }
        if isMoved {
            session.console.warn("the keys were compacted while they were being read, so later changes may be counted too")
        }
    }

    /// Reads all keys of the range. Returns true if a compaction forced it to read at more than one revision.
    private static func read(
        _ request: RangeRequest, _ session: CtlSession, _ take: (KeyValue) -> Void
    ) async throws(ToolError) -> Bool {
        var (pages, isMoved, keys) = (RangePaginator(request), false, 0)
        while let next = pages?.next {
            let page: RangeResponse
            do throws(ClientError) { page = try await session.client.kv.range(next, session.options) } catch {
                // A compaction has removed this revision, so the rest is read at the current one.
                guard error.code == .outOfRange, next.revision > 0 else { throw ToolError(error) }
                var rest = next
                (rest.revision, rest.limit, isMoved) = (0, 0, true)
                pages = RangePaginator(rest)
                continue
            }
            page.kvs.forEach(take)
            keys += page.kvs.count
            session.console.progress("\(keys) keys")
            pages?.advance(page)
        }
        return isMoved
    }

    /// Finds the compaction revision. No RPC returns it, but reads below it fail, so a binary search works.
    private static func compactedRevision(_ session: CtlSession) async throws(ToolError) -> Int64 {
        let first = RangeRequest(key: [0], countOnly: true)
        let now = try await orFail { () async throws(ClientError) in try await session.client.kv.range(first, session.options) }
        var request = first
        var (gone, there) = (Int64(0), max(1, now.header?.revision ?? 1))
        while there - gone > 1 {
            request.revision = gone + (there - gone) / 2
            do throws(ClientError) {
                _ = try await session.client.kv.range(request, session.options)
                there = request.revision
            } catch {
                guard error.code == .outOfRange else { throw ToolError(error) }
                gone = request.revision
            }
        }
        return there
    }

    private static func text(_ lines: [PrefixUsageTally.PrefixUsage]) -> String {
        let rows = lines.enumerated().map { number, line in
            [
                ByteSizeFormatter.format(UInt64(clamping: line.bytes)), String(line.keys), String(line.oldRevisionsMax),
                String(line.leases),
                number == lines.count - 1 && line.prefix.isEmpty ? "all keys" : String(decoding: line.prefix, as: UTF8.self),
            ]
        }
        let table = [["BYTES", "KEYS", "OLD", "LEASES", "PREFIX"]] + rows
        let widths = (0..<4).map { column in table.map { $0[column].count }.max() ?? 0 }
        return table.map { row in
            zip(row, widths).map { String(repeating: " ", count: $1 - $0.count) + $0 + "  " }.joined() + row[4] + "\n"
        }.joined()
    }

    private static func json(_ lines: [PrefixUsageTally.PrefixUsage], leftOut: Int, isMoved: Bool) -> JSONValue {
        func object(_ line: PrefixUsageTally.PrefixUsage) -> JSONValue {
            .object([
                .init("prefix", .string(String(decoding: line.prefix, as: UTF8.self))), .init("bytes", .number(line.bytes)),
                .init("keys", .number(line.keys)), .init("oldRevisionsAtMost", .number(line.oldRevisionsMax)),
                .init("leases", .number(line.leases)),
            ])
        }
        return .object([
            .init("schemaVersion", .number(1)), .init("total", lines.last.map(object) ?? .null),
            .init("prefixes", .array(lines.dropLast().map(object))), .init("leftOut", .number(leftOut)),
            .init("isOfOneRevision", .bool(!isMoved)),
        ])
    }
}
