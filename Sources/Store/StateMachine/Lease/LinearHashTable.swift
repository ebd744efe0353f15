// A dictionary that grows incrementally (linear hashing). An ordinary one rehashes all entries when it is full, which with half a million
// keys would block the member for a third of a second. This one consists of small dictionaries, and splits one of them for every few
// hundred keys that are added.
//
//     parts 0 1 2       a key is in part hash % 4, or hash % 2 while there is no such part yet; part 3 will be split off part 1

import Primitives

/// A key with its hash. A plain array would be hashed byte by byte, twice per lookup, and read from memory at every collision.
struct HashedKey: Hashable {
    let bytes: Bytes
    private let code: Int

    init(_ bytes: Bytes) {
        var hasher = Hasher()
        unsafe bytes.withUnsafeBytes { unsafe hasher.combine(bytes: $0) }
        (self.bytes, code) = (bytes, hasher.finalize())
    }

    static func == (one: Self, other: Self) -> Bool { one.code == other.code && one.bytes.rawSpan.elementsEqual(other.bytes.rawSpan) }

    func hash(into hasher: inout Hasher) { hasher.combine(code) }
}

struct LinearHashTable<Key: Hashable, Value> {
    static var keysInPart: Int { 256 }

    private(set) var parts: [[Key: Value]] = []
    private(set) var count = 0

    var isEmpty: Bool { count == 0 }
    /// All keys and values, in no particular order.
    var entries: some Sequence<(key: Key, value: Value)> { parts.lazy.joined() }

    subscript(key: Key) -> Value? { isEmpty ? nil : parts[place(of: key)][key] }

    /// Sets the value for `key`, and returns the previous value, if any.
    @discardableResult
    mutating func set(_ key: Key, _ value: Value) -> Value? {
        if count >= parts.count * Self.keysInPart { addPart() }
        let former = parts[place(of: key)].updateValue(value, forKey: key)
        if former == nil { count += 1 }
        return former
    }

    @discardableResult
    mutating func remove(_ key: Key) -> Value? {
        guard !isEmpty, let former = parts[place(of: key)].removeValue(forKey: key) else { return nil }
        count -= 1
        if isEmpty && parts.count > 1 { parts = [] }
        return former
    }

    /// The least power of two that is no less than the number of parts.
    private var span: Int { 1 << (Int.bitWidth - (parts.count - 1).leadingZeroBitCount) }

    private func place(of key: Key) -> Int {
        if parts.count == 1 { return 0 }
        let place = key.hashValue & (span - 1)
        return place < parts.count ? place : place - span / 2
    }

    private mutating func addPart() {
        parts.append([:])
        guard parts.count > 1 else { return }
        let source = parts.count - 1 - span / 2
        let entries = parts[source]
        for part in [source, parts.count - 1] { parts[part] = Dictionary(minimumCapacity: entries.count / 2) }
        for (key, value) in entries { parts[place(of: key)][key] = value }
    }
}
