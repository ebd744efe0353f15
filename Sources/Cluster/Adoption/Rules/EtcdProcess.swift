// A running etcd server, described by its arguments, environment and configuration file. Its unit or pod manifest is not used, because that
// only describes the next start. Precedence, as in etcd:
//
// With `--config-file`, only the file counts. Otherwise flags override `ETCD_*` variables.

import Compatibility
import JSON
import Primitives

package struct EtcdProcess: Sendable, Equatable {
    /// What supervises the process.
    package enum Supervisor: Sendable, Equatable {
        /// A systemd service that runs only this server.
        case unit(String)
        /// A static pod of the kubelet.
        case pod
        /// A service that also runs other software (`k0scontroller.service`), or no service at all.
        case other(String)
    }

    package var binary: String
    /// The arguments, without the executable's name.
    package var arguments: [String]
    /// Only the `ETCD_*` variables: `ETCD_NAME=kv1`.
    package var environment: [String]
    /// The settings in the configuration file, by path (`client-transport-security.cert-file`); nil if there is no file.
    package var file: [String: String]?
    /// Lines of /proc/PID/cgroup.
    package var controlGroups: [String]
    /// Whether its parent is PID 1, which makes it the main process of its service.
    package var isMain: Bool
    /// The units that have `BindsTo=` or `Requisite=` on its service, and cannot run without it.
    package var boundUnits: [String] = []
    /// It is Covey's server under etcd's name.
    package var isCovey = false
    /// The mount points inside its data's directory `member`.
    package var nestedMounts: [String] = []

    package init(
        binary: String, arguments: [String], environment: [String] = [], file: [String: String]? = nil, controlGroups: [String] = [],
        isMain: Bool = true
    ) {
        self.binary = binary
        self.arguments = arguments
        self.environment = environment
        self.file = file
        self.controlGroups = controlGroups
        self.isMain = isMain
    }

    // MARK: Settings

    /// The effective settings, by flag name without leading dashes.
    package var settings: [String: String] {
        if let file {
            let given = file.compactMap { path, value in ConfigurationKeys.flag(at: path).map { ($0, value) } }
            // Two paths may stand for one flag. The greater value is the one that is not empty, or that is true.
            return Dictionary(given, uniquingKeysWith: max)
        }
        var found: [String: String] = [:]
        for line in environment {
            guard let equals = line.firstIndex(of: "="), line.hasPrefix("ETCD_") else { continue }
            let name = line[..<equals].dropFirst(5).lowercased().replacing("_", with: "-")
            // Like etcd, treat an empty variable as unset.
            if line.index(after: equals) != line.endIndex { found[name] = String(line[line.index(after: equals)...]) }
        }
        return found.merging(flags) { _, flag in flag }
    }

    /// The path of the configuration file.
    package var filePath: String? {
        flags["config-file"] ?? environment.first { $0.hasPrefix("ETCD_CONFIG_FILE=") }.map { String($0.dropFirst(17)) }
    }

    private var flags: [String: String] {
        var found: [String: String] = [:]
        var rest = arguments[...]
        while let word = rest.popFirst() {
            guard word.hasPrefix("-") else { continue }
            let flag = word.drop { $0 == "-" }
            if let equals = flag.firstIndex(of: "=") {
                found[String(flag[..<equals])] = String(flag[flag.index(after: equals)...])
            } else if let next = rest.first, !next.hasPrefix("-") || Int64(next) != nil {
                found[String(flag)] = next
                rest.removeFirst()
            } else {
                found[String(flag)] = "true"
            }
        }
        return found
    }

    // MARK: Supervisor

    /// The control groups that systemd manages: the unified hierarchy, or its named one.
    private var controlGroupPaths: [Substring] {
        controlGroups.compactMap { line in
            let fields = line.split(separator: ":", maxSplits: 2, omittingEmptySubsequences: false)
            return fields.count == 3 && ["", "name=systemd"].contains(fields[1]) ? fields[2] : nil
        }
    }

    /// False below user.slice, where users choose the names of their own services and control groups.
    package var runsInSystemUnit: Bool {
        let parts = controlGroupPaths.flatMap { $0.split(separator: "/") }
        return !parts.contains { $0 == "user.slice" || $0.hasPrefix("user@") }
            && parts.contains { $0.hasSuffix(".service") || $0.contains("kubepods") }
    }

    package var supervisor: Supervisor {
        let paths = controlGroupPaths
        if paths.contains(where: { $0.contains("kubepods") }) { return .pod }
        for path in paths {
            guard let unit = path.split(separator: "/").last(where: { $0.hasSuffix(".service") || $0.hasSuffix(".scope") }) else {
                continue
            }
            return unit.hasSuffix(".service") && isMain ? .unit(String(unit)) : .other(String(unit))
        }
        return .other("no service")
    }

    // MARK: JSON

    package var json: JSONValue {
        var members: [JSONValue.Member] = [
            .init("binary", .string(binary)), .init("arguments", .array(arguments.map { .string($0) })),
            .init("environment", .array(environment.map { .string($0) })),
            .init("controlGroups", .array(controlGroups.map { .string($0) })), .init("isMain", .bool(isMain)),
            .init("boundUnits", .array(boundUnits.map { .string($0) })), .init("isCovey", .bool(isCovey)),
            .init("nestedMounts", .array(nestedMounts.map { .string($0) })),
        ]
        if let file {
            members.append(.init("file", .object(file.sorted { $0.key < $1.key }.map { .init($0.key, .string($0.value)) })))
        }
        return .object(members)
    }

    package init?(_ json: JSONValue) {
        func texts(_ name: String) -> [String]? { json[name]?.array?.compactMap(\.string) }
        guard let binary = json["binary"]?.string, let arguments = texts("arguments"), let environment = texts("environment"),
            let controlGroups = texts("controlGroups"), let isMain = json["isMain"]?.bool
        else { return nil }
        let file = json["file"]?.members.map { members in
            Dictionary(members.map { ($0.name, $0.value.string ?? "") }, uniquingKeysWith: { first, _ in first })
        }
        self.init(
            binary: binary, arguments: arguments, environment: environment, file: file, controlGroups: controlGroups, isMain: isMain)
        boundUnits = texts("boundUnits") ?? []
        isCovey = json["isCovey"]?.bool == true
        nestedMounts = texts("nestedMounts") ?? []
    }
}
