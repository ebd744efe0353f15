// Kubernetes objects as a real API server stored them, and the keys and values that the workload derives from them.
// Tests/Kubernetes/record_corpus.py records the samples.

import Linux
import Primitives

enum KubernetesResource: Int, CaseIterable {
    case leases, nodes, pods, events

    var prefix: String {
        switch self {
        case .leases: "/registry/leases/"
        case .nodes: "/registry/minions/"
        case .pods: "/registry/pods/"
        case .events: "/registry/events/"
        }
    }
}

/// A recorded key and value, with the places in which objects of its kind differ from each other.
struct ObjectSample {
    /// A name, UID, address or digest, which has the same random text at all its offsets.
    private struct Identifier {
        /// Repeated to 256 characters, so that a random byte is an index.
        var alphabet: Bytes
        var length: Int
        var keyOffsets: [Int]
        var valueOffsets: [Int]
    }

    private var key: Bytes = []
    private let value: Bytes
    private var identifiers: [Identifier] = []
    /// The offsets of the varints of each distinct timestamp.
    private var timestamps: [[Int]] = []

    /// Reads `path`.pb and `path`.fields. The recording script describes the format.
    init(path: String) throws(SystemError) {
        value = try FileSystem.read(path + ".pb")
        for line in String(decoding: try FileSystem.read(path + ".fields"), as: UTF8.self).split(separator: "\n") {
            let words = line.split(separator: " ")
            func numbers(from first: Int) -> [Int] {
                words.dropFirst(first).map { if let number = Int($0) { number } else { fail("\(path).fields: invalid line: \(line)") } }
            }
            switch words[0] {
            case "key": key = Bytes(words[1].utf8)
            case "time": timestamps.append(numbers(from: 1).map { $0 - key.count })
            case "text":
                let (letters, offsets) = (Bytes(words[1].utf8), numbers(from: 3))
                identifiers.append(
                    Identifier(
                        alphabet: (0..<256).map { letters[$0 % letters.count] }, length: numbers(from: 2)[0],
                        keyOffsets: offsets.filter { $0 < key.count }, valueOffsets: offsets.map { $0 - key.count }.filter { $0 >= 0 }))
            default: fail("\(path).fields: invalid line: \(line)")
            }
        }
    }

    var valueSize: Int { value.count }

    /// Identifiers depend only on `identity`, so all versions of an object share them. Timestamps also depend on `version`.
    func render(identity: UInt64, version: UInt64, key: inout Bytes, value: inout Bytes) {
        key.removeAll(keepingCapacity: true)
        key.append(contentsOf: self.key)
        value.removeAll(keepingCapacity: true)
        value.append(contentsOf: self.value)
        var random = SeededRandom(seed: identity)
        for identifier in identifiers {
            let text = random.fork()
            for offset in identifier.keyOffsets { Self.write(identifier, text, into: &key, at: offset) }
            for offset in identifier.valueOffsets { Self.write(identifier, text, into: &value, at: offset) }
        }
        random = SeededRandom(seed: random.next() ^ version)
        for offsets in timestamps {
            let bits = random.next()
            for offset in offsets {
                for i in 0..<3 { value[offset + i] = 0x80 | UInt8(truncatingIfNeeded: bits >> (8 * i)) }
            }
        }
    }

    private static func write(_ identifier: Identifier, _ text: SeededRandom, into bytes: inout Bytes, at offset: Int) {
        var (random, bits) = (text, UInt64(0))
        for i in 0..<identifier.length {
            bits = i & 7 == 0 ? random.next() : bits >> 8
            bytes[offset + i] = identifier.alphabet[Int(bits & 0xff)]
        }
    }
}

struct ObjectCorpus {
    private var samples: [[ObjectSample]] = []

    init(directory: String) {
        do throws(SystemError) {
            let names = try FileSystem.names(in: directory).filter { $0.hasSuffix(".pb") }.sorted()
            for resource in KubernetesResource.allCases {
                var found: [ObjectSample] = []
                for name in names where name.hasPrefix("\(resource)-") {
                    found.append(try ObjectSample(path: directory + "/" + name.dropLast(3)))
                }
                if found.isEmpty { fail("\(directory) has no samples of \(resource)") }
                samples.append(found)
            }
        } catch { fail("cannot read the corpus: \(error)") }
    }

    func sample(_ resource: KubernetesResource, identity: UInt64) -> ObjectSample {
        samples[resource.rawValue][Int(identity % UInt64(samples[resource.rawValue].count))]
    }

    func meanSize(of resource: KubernetesResource) -> Int {
        samples[resource.rawValue].reduce(0) { $0 + $1.valueSize } / samples[resource.rawValue].count
    }
}
