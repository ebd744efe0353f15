// --config-file, in YAML or JSON. Its keys are flags, but types are strict: a number must be a number, a duration an integer of
// nanoseconds, and some lists must be lists. As in etcd, unknown keys are ignored; the server logs them.

import CLI
import Compatibility
import YAML

struct ConfigurationFile {
    /// Flags whose values a file gives as a list.
    private static let lists: Set<String> = ["cipher-suites", "log-outputs", "discovery-endpoints"]
    private static let urlLists: Set<String> = [
        "listen-peer-urls", "listen-client-urls", "listen-client-http-urls", "listen-metrics-urls",
        "initial-advertise-peer-urls", "advertise-client-urls",
    ]
    /// Flags for which an empty text is a value. For all others, it means the same as no key.
    private static let mayBeEmpty: Set<String> = ["name", "initial-cluster-token", "auth-token"]

    private var values = OptionValues(ServerOptions.all)
    private(set) var unknownKeys: [String] = []

    enum Failure: Error {
        case logged(String)
        case plain(String)
    }

    static func load(_ bytes: [UInt8]) throws(Failure) -> (values: OptionValues, unknownKeys: [String]) {
        let root: YAMLNode?
        do throws(YAMLError) { root = try YAMLNode.parse(bytes)?.asEtcdReadsIt() } catch {
            throw .logged("error converting YAML to JSON: \(error)")
        }
        var file = ConfigurationFile()
        if let root { try file.read(root) }
        return (file.values, file.unknownKeys)
    }

    private mutating func read(_ node: YAMLNode, section: String? = nil) throws(Failure) {
        guard case .mapping(let entries) = node.content else {
            if node.scalar == .null { return }
            if let section {
                let type = section == "socket-options" ? "transport.SocketOpts" : "embed.securityConfig"
                throw mismatch(node, field: "configYAML." + section, type: section.hasPrefix("discovery") ? "struct" : type)
            }
            throw .logged(
                "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal \(ConfigurationFile.typeName(node)) "
                    + "into Go value of type embed.configYAML")
        }
        for (key, value) in entries {
            guard case .scalar(let name, _) = key.content else { continue }
            let path = section.map { "\($0).\(name)" } ?? name
            // A dot in a key does not lead into a section.
            let flag = name.contains(".") ? nil : ConfigurationKeys.flag(at: path)
            if flag != nil, ConfigurationKeys.isSection(path) {
                try read(value, section: path)
            } else if let option = flag.flatMap(values.option), !ServerOptions.ignored.contains(option.name) {
                let isSecurity = section?.hasSuffix("-security") == true
                let earlier = values.isSet(option.name) ? values[option.name] : nil
                try set(option, value, field: (isSecurity ? "securityConfig." : "configYAML.") + path, listAllowed: isSecurity)
                // Which key counts depends on etcd's release.
                if let earlier, earlier != values[option.name] {
                    throw .logged("\(path) (line \(key.line)) contradicts another key for --\(option.name); keep one of them")
                }
            } else {
                let usual = ConfigurationKeys.path(of: path)
                unknownKeys.append("\(path) (line \(key.line)\(usual == path ? "" : "; its place is \(usual)"))")
            }
        }
    }

    // MARK: Types

    private mutating func set(
        _ option: Option, _ node: YAMLNode, field: String, listAllowed: Bool = false
    ) throws(Failure) {
        if node.scalar == .null || node.scalar == .text("") && !Self.mayBeEmpty.contains(option.name) { return }
        // `proxy: off` is a boolean in YAML, which passes unnoticed from etcd 3.6 on.
        if option.name == "proxy", node.scalar == .bool(false) { return }
        if option.name == "self-signed-cert-validity", node.scalar == .number("0") { return }
        let isList = ConfigurationFile.lists.contains(option.name)
        if case .sequence(let items) = node.content, isList || listAllowed {
            var texts: [String] = []
            for item in items {
                guard case .text(let text)? = item.scalar else { throw mismatch(item, field: field, type: "string") }
                texts.append(try single(text, field))
            }
            // An empty list of names restricts nothing, so it must not undo another key.
            if texts.isEmpty, !isList { return }
            return try store(option, texts.joined(separator: ","), field)
        }
        if isList { throw mismatch(node, field: field, type: "[]string") }
        guard let scalar = node.scalar else { throw mismatch(node, field: field, type: goType(option)) }
        switch (option.kind, scalar) {
        case (.text, .text(let text)) where field.contains("tlsinfo.allowed"): try store(option, single(text, field), field)
        case (.text, .text(let text)), (.list, .text(let text)): try store(option, text, field)
        case (.bool, .bool(let value)): values.set(option.name, .bool(value), from: .file)
        case (.integer, .number(let text)), (.unsigned, .number(let text)):
            do throws(OptionValueError) { try values.set(option, text, from: .file) } catch {
                throw mismatch(node, field: field, type: goType(option), number: text)
            }
        case (.duration, .number(let text)):
            guard let nanoseconds = Int64(text) else {
                throw mismatch(node, field: field, type: goType(option), number: text)
            }
            values.set(option.name, .duration(nanoseconds), from: .file)
        default: throw mismatch(node, field: field, type: goType(option))
        }
    }

    /// Flags separate their items with commas, so one allowed name with a comma would admit two others.
    private func single(_ item: String, _ field: String) throws(Failure) -> String {
        guard item.contains(",") else { return item }
        throw .logged("\(GoStrconv.quote(item)) in \(field) has a comma, which is not supported. For several values, use a list")
    }

    private mutating func store(_ option: Option, _ text: String, _ field: String) throws(Failure) {
        do throws(OptionValueError) { try values.set(option, text, from: .file) } catch {
            if ConfigurationFile.urlLists.contains(option.name) {
                throw .plain("unexpected error setting up \(option.name): \(error.short)")
            }
            if option.name == "initial-cluster-state" {
                throw .logged("unexpected clusterState \(GoStrconv.quote(text))")
            }
            if option.name == "discovery-fallback" {
                throw .plain("unexpected error setting up discovery-fallback flag: \(error.short)")
            }
            throw .logged("invalid value \(GoStrconv.quote(text)) for \(option.name): \(error.short)")
        }
    }

    private func goType(_ option: Option) -> String {
        switch option.kind {
        case .bool: "bool"
        case .text, .list: "string"
        case .duration: "time.Duration"
        case .float: "float64"
        case .integer: option.name == "quota-backend-bytes" ? "int64" : "int"
        case .unsigned(let bits):
            bits == 32
                ? "uint32"
                : option.name.hasSuffix("snapshot-count") || option.name.contains("catchup") ? "uint64" : "uint"
        }
    }

    private func mismatch(_ node: YAMLNode, field: String, type: String, number: String? = nil) -> Failure {
        let found = number.map { "number \($0)" } ?? ConfigurationFile.typeName(node)
        return .logged(
            "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal \(found) into Go struct field "
                + "\(field) of type \(type)")
    }

    private static func typeName(_ node: YAMLNode) -> String {
        switch node.content {
        case .sequence: "array"
        case .mapping: "object"
        case .scalar:
            switch node.scalar {
            case .bool: "bool"
            case .number: "number"
            case .null, nil: "null"
            case .text: "string"
            }
        }
    }
}
