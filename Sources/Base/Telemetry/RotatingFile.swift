// A log file that is rotated when it reaches a maximum size. The full file is renamed to `name-TIME.ext`, and old files are deleted by
// count and age. The options are the JSON of --log-rotation-config-json: {"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false,
// "compress": false} (megabytes, days, files).

import Glibc
import JSON
import Linux
import Primitives

package struct LogRotation: Sendable, Equatable {
    package var maxSizeMegabytes = 100
    package var maxAgeDays = 0
    package var maxBackups = 0
    package var localTime = false
    package var compress = false

    package init() {}

    /// An invalid value of --log-rotation-config-json. The description is shown to the user.
    package struct ParseError: Error, Equatable, Sendable, CustomStringConvertible { package var description: String }

    package init(json text: String) throws(ParseError) {
        let value: JSONValue
        do throws(JSONError) {
            value = try JSONValue(parsing: text)
        } catch {
            throw ParseError(description: "improperly formatted log rotation config: \(error)")
        }
        guard let members = value.members else {
            throw ParseError(description: "invalid log rotation config: cannot unmarshal \(value.typeName)")
        }
        for member in members {
            let number = member.value.int64.map { Int($0) }
            switch member.name.lowercased() {
            case "maxsize": maxSizeMegabytes = try LogRotation.need(number, member)
            case "maxage": maxAgeDays = try LogRotation.need(number, member)
            case "maxbackups": maxBackups = try LogRotation.need(number, member)
            case "localtime": localTime = try LogRotation.need(member.value.bool, member)
            case "compress": compress = try LogRotation.need(member.value.bool, member)
            default: continue
            }
        }
        if maxSizeMegabytes == 0 { maxSizeMegabytes = 100 }
    }

    private static func need<T>(_ value: T?, _ member: JSONValue.Member) throws(ParseError) -> T {
        guard let value else {
            throw ParseError(
                description: "invalid log rotation config: cannot unmarshal \(member.value.typeName) into field "
                    + member.name)
        }
        return value
    }
}

package final class RotatingFileSink: LogSink {
    private struct State {
        var descriptor: Int32
        var size: Int
        var compressors: [pid_t] = []
    }

    private let path: String
    private let format: LogFormat
    private let rotation: LogRotation
    private let bytesMax: Int
    private let state: Mutex<State>

    package init(_ path: String, _ format: LogFormat, _ rotation: LogRotation) throws(SystemError) {
        self.path = path
        self.format = format
        self.rotation = rotation
        bytesMax = rotation.maxSizeMegabytes * 1024 * 1024
        let descriptor = try LogFile.open(path)
        state = Mutex(State(descriptor: descriptor, size: Int(lseek(descriptor, 0, SEEK_END))))
    }

    /// Lets tests set the limit in bytes.
    init(_ path: String, _ format: LogFormat, _ rotation: LogRotation, bytesMax: Int) throws(SystemError) {
        self.path = path
        self.format = format
        self.rotation = rotation
        self.bytesMax = bytesMax
        let descriptor = try LogFile.open(path)
        state = Mutex(State(descriptor: descriptor, size: Int(lseek(descriptor, 0, SEEK_END))))
    }

    package func write(_ record: LogRecord) { write(lines: format.line(record), at: record.time) }

    /// Writes complete lines without splitting them across a rotation. Returns false if the write failed.
    @discardableResult package func write(lines: Bytes, at time: UInt64) -> Bool {
        state.withLock { state in
            if state.size + lines.count > bytesMax && state.size > 0 { rotate(&state, time) }
            state.size += lines.count
            return LogFile.writeAll(lines, to: state.descriptor)
        }
    }

    /// Rotates the file. If the new file cannot be created, logging continues in the old one.
    private func rotate(_ state: inout State, _ now: UInt64) {
        reap(&state)
        let backup = backupName(now)
        // A message about the failure would follow every line, because each of them retries the rotation.
        guard bestEffort({ try FileSystem.rename(path, to: backup) }) != nil else { return }
        do {
            let fresh = try LogFile.open(path)
            close(state.descriptor)
            state.descriptor = fresh
            state.size = 0
        } catch {
            LogFile.writeAll(Array("cannot start a new log file: \(error)\n".utf8), to: state.descriptor)
            return
        }
        do throws(SystemError) { try removeOld(now) } catch {
            LogFile.writeAll(Array("cannot remove old log files: \(error)\n".utf8), to: state.descriptor)
        }
        if rotation.compress, let process = startCompressor(backup) { state.compressors.append(process) }
    }

    /// The paths of the current log file and its rotated predecessors, newest first.
    package static func files(of path: String) throws(SystemError) -> [String] {
        let (directory, prefix, suffix) = names(path)
        let before = try FileSystem.namesIfExists(in: directory).filter { $0.hasPrefix(prefix) && $0.hasSuffix(suffix) }
        return [path] + before.sorted(by: >).map { directory + "/" + $0 }
    }

    /// Splits a log path into the parts of a rotated file's name, which is `DIRECTORY/PREFIX TIME SUFFIX`.
    private static func names(_ path: String) -> (directory: String, prefix: String, suffix: String) {
        let (stem, suffix) = split(path)
        let slash = stem.lastIndex(of: "/")
        let name = slash.map { String(stem[stem.index(after: $0)...]) } ?? stem
        return (slash.map { String(stem[..<$0]) } ?? ".", name + "-", suffix)
    }

    private static func split(_ path: String) -> (stem: String, suffix: String) {
        let slash = path.lastIndex(of: "/")
        guard let dot = path.lastIndex(of: "."), slash.map({ dot > $0 }) ?? true, dot != path.startIndex else {
            return (path, "")
        }
        return (String(path[..<dot]), String(path[dot...]))
    }

    private func backupName(_ now: UInt64) -> String {
        let (stem, suffix) = Self.split(path)
        return "\(stem)-\(LogTimestampFormatter.fileName(now, local: rotation.localTime))\(suffix)"
    }

    /// Deletes rotated files that exceed the count or age limit. Their names contain a timestamp, so they sort by age.
    private func removeOld(_ now: UInt64) throws(SystemError) {
        guard rotation.maxBackups > 0 || rotation.maxAgeDays > 0 else { return }
        let (directory, prefix, suffix) = Self.names(path)
        let names = try FileSystem.namesIfExists(in: directory).filter {
            $0.hasPrefix(prefix) && ($0.hasSuffix(suffix) || $0.hasSuffix(suffix + ".gz"))
        }.sorted()
        var keep = names[...]
        if rotation.maxBackups > 0 { keep = names.suffix(rotation.maxBackups) }
        if rotation.maxAgeDays > 0 {
            let oldest = now - min(now, UInt64(rotation.maxAgeDays) * 86_400_000_000_000)
            let limit = prefix + LogTimestampFormatter.fileName(oldest, local: rotation.localTime)
            keep = keep.drop { $0 < limit }
        }
        // One file that cannot be removed must not keep the others.
        for name in names.dropLast(keep.count) { FileSystem.removeBestEffort(directory + "/" + name) }
    }

    /// gzip runs in the background and replaces the file with `file.gz`.
    private func startCompressor(_ file: String) -> pid_t? {
        var process: pid_t = 0
        let words = ["gzip", "-f", "--", file]
        var arguments: [UnsafeMutablePointer<CChar>?] = unsafe words.map { unsafe strdup($0) }
        unsafe arguments.append(nil)
        defer { unsafe arguments.forEach { unsafe free($0) } }
        let result = unsafe posix_spawnp(&process, "gzip", nil, nil, arguments, environ)
        return result == 0 ? process : nil
    }

    private func reap(_ state: inout State) {
        state.compressors.removeAll { process in
            var status: Int32 = 0
            return unsafe waitpid(process, &status, WNOHANG) != 0
        }
    }
}
