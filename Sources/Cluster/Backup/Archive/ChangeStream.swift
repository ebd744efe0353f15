// Reads and writes the signed segments in a target. Nothing here needs a decryption key.

import BackupModel
import BackupTargets
import Digest
import JSON
import Primitives

/// A segment as it is stored: a line with its signed header, and its compressed and encrypted content.
package struct ChangeSegment: Sendable {
    package var header: ChangeSegmentHeader
    var line: [UInt8]
    var content: [UInt8]

    /// `content` is nil for a heartbeat.
    package init(_ header: ChangeSegmentHeader, content: [UInt8]?, _ credentials: BackupCredentials) throws(ArchiveError) {
        self.header = header
        self.header.content = content.map { BackupManifest.StoredFile(of: $0) }
        (line, self.content) = (Array((try credentials.sign(self.header.json).text() + "\n").utf8), content ?? [])
    }

    /// Verifies the header. The caller adds the content.
    init(line: [UInt8], in file: String, _ trust: BackupTrust) throws(ArchiveError) {
        // Invalid JSON is reported here.
        guard let json = try? JSONValue(parsing: line), let header = ChangeSegmentHeader(json) else {
            throw .damaged(name: file, what: "a segment has no valid header")
        }
        do throws(BackupTrust.Rejection) { try trust.check(json) } catch { throw .unauthenticated(name: file, reason: error.reason) }
        (self.header, self.line, content) = (header, line, [])
    }

    fileprivate init(unsigned content: [UInt8], _ file: ChangeFileName, isEncrypted: Bool) {
        header = ChangeSegmentHeader(
            file.timeline, run: file.run, sequence: 0, first: file.first, last: file.last, since: BackupTimestamp(seconds: 0),
            complete: file.complete)
        (header.isEncrypted, header.content) = (isEncrypted, BackupManifest.StoredFile(of: content))
        (line, self.content) = ([], content)
    }

    var name: String { header.content == nil ? header.timeline.heartbeatPath : header.fileName(through: header).description }

    /// Writes the segment to a file of its own, and reads it back.
    package func upload(to target: any BackupTarget) throws(ArchiveError) {
        do throws(TargetError) { try target.writeAll(name, line + content) } catch { throw .target(error) }
        try compare(with: target)
    }

    func compare(with target: any BackupTarget) throws(ArchiveError) {
        let reader = TargetFileReader(target, name)
        guard try reader.read(line.count) == line, try reader.read(content.count + 1) == content else {
            throw .damaged(name: name, what: "it differs from what was written")
        }
    }
}

extension BackupManifest.StoredFile {
    init(of bytes: [UInt8]) { self.init(bytes: Int64(bytes.count), sha256: Hexadecimal.encode(SHA256Digest.hash(bytes))) }
}

/// Reads a file from beginning to end, with few requests.
final class TargetFileReader {
    private let target: any BackupTarget
    private let name: String
    private var buffer: ArraySlice<UInt8> = []
    private var offset: Int64 = 0
    private var isAtEnd = false
    private static let chunkBytes = 8 << 20

    init(_ target: any BackupTarget, _ name: String) { (self.target, self.name) = (target, name) }

    /// Returns fewer bytes only at the end of the file.
    func read(_ count: Int) throws(ArchiveError) -> [UInt8] {
        try fill(count)
        defer { buffer = buffer.dropFirst(count) }
        return Array(buffer.prefix(count))
    }

    /// Includes the newline. Empty at the end of the file.
    func readLine(bytesMax: Int) throws(ArchiveError) -> [UInt8] {
        try fill(bytesMax)
        return try read(buffer.prefix(bytesMax).firstIndex(of: 0x0a).map { $0 - buffer.startIndex + 1 } ?? bytesMax)
    }

    private func fill(_ count: Int) throws(ArchiveError) {
        while buffer.count < count, !isAtEnd {
            let chunk: [UInt8]
            do throws(TargetError) { chunk = try target.read(name, at: offset, count: Self.chunkBytes) } catch { throw .target(error) }
            offset += Int64(chunk.count)
            isAtEnd = chunk.count < Self.chunkBytes
            if buffer.isEmpty { buffer = chunk[...] } else { buffer += chunk }
        }
    }
}

package struct ChangeStream {
    /// How far the segments have led, and what was in the way.
    package struct End: Sendable {
        /// The chain that was read.
        package let chain: RestoreChain
        package var point: RecoveryPoint
        package var term: UInt64
        package var damage: [ArchiveError] = []

        fileprivate mutating func advance(to header: ChangeSegmentHeader) {
            point.advance(to: header.end)
            term = max(term, header.term)
        }
    }

    let target: any BackupTarget
    let trust: BackupTrust

    /// Passes each verified segment that continues the chain to `body`, until that returns false. The heartbeat follows its run.
    /// From then on, it reads only the runs that `resumes` selects.
    func read(
        _ chain: RestoreChain, resumes: (ChangeRun) -> Bool = { _ in false }, _ body: (ChangeSegment) throws(ArchiveError) -> Bool
    ) throws(ArchiveError) -> End {
        var end = End(chain: chain, point: chain.base.point, term: chain.base.facts.term)
        var hasStopped = false
        runs: for run in chain.runs where !hasStopped || resumes(run) {
            var next: Int64 = 0
            var pending = Array(run.files.reversed())
            // A hostile target could name replacements without end.
            var replacementsLeft = pending.count + BackupArchive.attemptsMax
            while let file = pending.popLast() {
                guard file.sequence.contains(next), file.first <= end.point.revision + 1 else { continue }
                let reader = ChangeFileReader(self, file)
                while true {
                    let found: ChangeSegment?
                    do throws(ArchiveError) { found = try reader.next() } catch {
                        guard error.isDamage else { throw error }
                        if error.isMissing, replacementsLeft > 0, let merged = try replacement(of: file) {
                            replacementsLeft -= 1
                            pending.append(merged)
                        } else {
                            end.damage.append(error)
                        }
                        break
                    }
                    guard let segment = found else { break }
                    guard segment.header.sequence == next else { continue }
                    next += 1
                    end.advance(to: segment.header)
                    guard try body(segment) else {
                        hasStopped = true
                        continue runs
                    }
                }
            }
            if run.isBroken { end.damage.append(run.missingSegment) }
            guard let heartbeat = chain.heartbeat, heartbeat.run == run.id, heartbeat.sequence == next, next > 0 else { continue }
            end.advance(to: heartbeat)
            if try !body(ChangeSegment(heartbeat: heartbeat)) { hasStopped = true }
        }
        return end
    }

    /// The file into which a missing one was merged. It was complete before its parts were deleted, so a new listing has it.
    func replacement(of file: ChangeFileName) throws(ArchiveError) -> ChangeFileName? {
        for object in try onTarget({ () throws(TargetError) in try target.list(file.timeline.directory + "changes/") }) {
            if case .changes(let other) = BackupObjectName(object.name), other.isMerged(from: file) { return other }
        }
        return nil
    }

    /// Reads a whole file, and throws unless it is what its name says.
    func verify(_ file: ChangeFileName) throws(ArchiveError) {
        let reader = ChangeFileReader(self, file)
        while try reader.next() != nil {}
    }

    /// Replaces consecutive files of one run with a single one.
    func merge(_ files: [ChangeFileName], _ remover: BackupRemover) throws(ArchiveError) {
        guard let first = files.first, let last = files.last else { return }
        let sequence = first.sequence.lowerBound...last.sequence.upperBound
        let merged = ChangeFileName(
            first.timeline, first: first.first, last: last.last, complete: last.complete, index: last.index,
            .signed(run: first.run, sequence))
        let upload = try onTarget { () throws(TargetError) in try target.write(merged.description) }
        do throws(ArchiveError) {
            var next = sequence.lowerBound
            for file in files {
                let reader = ChangeFileReader(self, file)
                while let segment = try reader.next() {
                    guard segment.header.sequence == next else { continue }
                    next += 1
                    let bytes = segment.line + segment.content
                    try onTarget { () throws(TargetError) in try upload.append(bytes.rawSpan) }
                }
            }
            try onTarget { () throws(TargetError) in try upload.finish() }
        } catch {
            upload.abandon()
            throw error
        }
        do throws(ArchiveError) { try verify(merged) } catch {
            // Otherwise the next merge would prefer it to its parts.
            try remover.remove(merged)
            throw error
        }
        for file in files where file != merged { try remover.remove(file) }
    }
}

func onTarget<Value>(_ body: () throws(TargetError) -> Value) throws(ArchiveError) -> Value {
    do throws(TargetError) { return try body() } catch { throw .target(error) }
}

extension ChangeSegment {
    fileprivate init(heartbeat: ChangeSegmentHeader) { (header, line, content) = (heartbeat, [], []) }
}

extension ChangeRun {
    var missingSegment: ArchiveError {
        let place = contiguous.last.map { "after \($0)" } ?? "before \(files[0])"
        return .damaged(name: "the change stream", what: "a file is missing \(place)")
    }
}

/// Returns the segments of one file, after checking each against its signature and the file's name.
private final class ChangeFileReader {
    private let file: ChangeFileName
    private let trust: BackupTrust
    private let reader: TargetFileReader
    private var previous: ChangeSegmentHeader?

    init(_ stream: ChangeStream, _ file: ChangeFileName) {
        (self.file, trust, reader) = (file, stream.trust, TargetFileReader(stream.target, file.description))
    }

    private func damaged(_ what: String) -> ArchiveError { .damaged(name: file.description, what: what) }

    func next() throws(ArchiveError) -> ChangeSegment? {
        if previous?.sequence == file.sequence.upperBound { return nil }
        let segment: ChangeSegment
        if case .unsigned(let isEncrypted) = file.format {
            guard trust.acceptsUnsigned else { throw .unauthenticated(name: file.description, reason: "it is not signed") }
            segment = ChangeSegment(unsigned: try reader.read(Int(ChangeSegmentHeader.contentBytesMax)), file, isEncrypted: isEncrypted)
        } else {
            segment = try readSigned()
        }
        previous = segment.header
        return segment
    }

    private func readSigned() throws(ArchiveError) -> ChangeSegment {
        let line = try reader.readLine(bytesMax: ChangeSegmentHeader.bytesMax)
        guard !line.isEmpty else { throw damaged("it is truncated") }
        var segment = try ChangeSegment(line: line, in: file.description, trust)
        let header = segment.header
        guard header.timeline == file.timeline, header.run == file.run, let content = header.content,
            header.sequence == previous.map({ $0.sequence + 1 }) ?? file.sequence.lowerBound,
            header.first == previous.map({ $0.last + 1 }) ?? file.first,
            header.sequence < file.sequence.upperBound || header.fileName(through: header).end == file.end
        else { throw damaged("it has a segment that belongs elsewhere") }
        segment.content = try reader.read(Int(content.bytes))
        guard segment.content.count == content.bytes else { throw damaged("it is truncated") }
        guard BackupManifest.StoredFile(of: segment.content) == content else { throw damaged("its content differs from what was signed") }
        return segment
    }
}
