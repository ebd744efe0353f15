// The signed line of JSON that precedes the encrypted content of a change segment. A file with changes is a sequence of such segments.
// The heartbeat of an idle cluster is a header without content, which stands in for the run's next segment.

import JSON
import Primitives

package struct ChangeSegmentHeader: Equatable, Sendable {
    package static let bytesMax = 16 << 10
    package static let contentBytesMax: Int64 = 512 << 20

    package var timeline: BackupTimeline
    package var run: String
    /// Counts from 0 in each run.
    package var sequence: Int64
    package var first: Int64
    package var last: Int64
    /// The cluster was observed without interruption from `since` on, and every change up to `complete` has been recorded.
    package var since: BackupTimestamp
    package var complete: BackupTimestamp
    /// Every Raft entry up to this index has been recorded; 0 if that is unknown.
    package var index: UInt64 = 0
    package var term: UInt64 = 0
    /// The other members could not confirm the clock that the timestamps are from.
    package var isClockUnconfirmed = false
    package var isEncrypted = false
    /// Nil for a heartbeat.
    package var content: BackupManifest.StoredFile?

    package init(
        _ timeline: BackupTimeline, run: String, sequence: Int64, first: Int64, last: Int64, since: BackupTimestamp,
        complete: BackupTimestamp
    ) {
        (self.timeline, self.run, self.sequence, self.first, self.last) = (timeline, run, sequence, first, last)
        (self.since, self.complete) = (since, complete)
    }

    /// The name of a file with the segments from this one to `end`.
    package func fileName(through end: ChangeSegmentHeader) -> ChangeFileName {
        ChangeFileName(
            timeline, first: first, last: end.last, complete: end.complete, index: end.index, .signed(run: run, sequence...end.sequence))
    }

    package var json: JSONValue {
        .object([
            .init("kind", .string("covey-changes")), .init("cluster", .string(timeline.cluster)),
            .init("clusterID", .string(ClusterIDText.text(timeline.id))), .init("run", .string(run)), .init("sequence", .number(sequence)),
            .init("first", .number(first)), .init("last", .number(last)), .init("since", .string("\(since)")),
            .init("complete", .string("\(complete)")), .init("index", .number(index)), .init("term", .number(term)),
            .init("isEncrypted", .bool(isEncrypted)), .init("isClockUnconfirmed", .bool(isClockUnconfirmed)),
            .init("content", content?.json ?? .null),
        ])
    }

    /// Nil if the JSON is not such a header.
    package init?(_ json: JSONValue) {
        guard json["kind"]?.string == "covey-changes", let cluster = json["cluster"]?.string,
            let id = json["clusterID"]?.string.flatMap({ ClusterIDText.id($0) }), let run = json["run"]?.string,
            let sequence = json["sequence"]?.int64, (0..<1 << 32).contains(sequence), let first = json["first"]?.int64, first > 0,
            let last = json["last"]?.int64, (first - 1..<1 << 62).contains(last),
            let since = json["since"]?.string.flatMap(BackupTimestamp.parse),
            let complete = json["complete"]?.string.flatMap(BackupTimestamp.parse)
        else { return nil }
        self.init(
            BackupTimeline(cluster: cluster, id: id), run: run, sequence: sequence, first: first, last: last, since: since,
            complete: complete)
        (index, term) = (json["index"]?.uint64 ?? 0, json["term"]?.uint64 ?? 0)
        (isEncrypted, content) = (json["isEncrypted"]?.bool == true, BackupManifest.StoredFile(json["content"]))
        isClockUnconfirmed = json["isClockUnconfirmed"]?.bool == true
        guard content?.bytes ?? 0 <= Self.contentBytesMax else { return nil }
    }
}
