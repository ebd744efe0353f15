// Converts names in .proto files to Swift names.

enum SwiftNames {
    /// Packages whose messages are nested in an enum. The messages of all other packages are at the top level.
    static let namespaces = [
        "raftpb": "RaftPB", "walpb": "WALPB", "snappb": "SnapPB", "leasepb": "LeasePB", "membershippb": "MembershipPB",
        "grpc.health.v1": "HealthPB", "coveyagentpb": "AgentPB", "coveypb": "CoveyPB",
    ]

    /// `.etcdserverpb.RangeRequest.SortOrder` -> `RangeRequest.SortOrder`, `.raftpb.Entry` -> `RaftPB.Entry`.
    static func type(_ full: String, in packages: [String]) -> String {
        let path = full.dropFirst()
        // Take the longest package name that is a prefix. This is unambiguous, because no message in our schemas is named like a package.
        let package = packages.filter { path.hasPrefix($0 + ".") }.max { $0.count < $1.count } ?? ""
        let inside = path.dropFirst(package.count + 1).split(separator: ".").map { typePart(String($0)) }
        return ((namespaces[package].map { [$0] } ?? []) + inside).joined(separator: ".")
    }

    /// Renames a protobuf type called `Type` to `Kind`, because Swift does not allow a nested type of that name.
    static func typePart(_ name: String) -> String { name == "Type" ? "Kind" : name }

    /// `range_end` -> `rangeEnd`, `ID` -> `id`, `TTL` -> `ttl`, `NodeID` -> `nodeID`, `remaining_TTL` -> `remainingTTL`,
    /// `NOT_EQUAL` -> `notEqual`, `MsgApp` -> `msgApp`.
    static func member(_ name: String) -> String {
        var parts = name.split(separator: "_").map(String.init)
        if name == name.uppercased() { parts = parts.map { $0.lowercased() } }
        parts[0] = lowerFirst(parts[0])
        for i in parts.indices.dropFirst() { parts[i] = upperFirst(parts[i]) }
        return escaped(parts.joined())
    }

    static func upperFirst(_ name: String) -> String { name.prefix(1).uppercased() + name.dropFirst() }

    /// Lowercases the leading capitals, except one that begins the next word: `NodeID` -> `nodeID`, `URLPath` -> `urlPath`.
    static func lowerFirst(_ name: String) -> String {
        let capitals = name.prefix { $0.isUppercase }.count
        if capitals == name.count { return name.lowercased() }
        let lowered = max(1, capitals - 1)
        return capitals == 0 ? name : name.prefix(lowered).lowercased() + name.dropFirst(lowered)
    }

    static func escaped(_ name: String) -> String {
        ["default", "in", "is", "as", "self", "switch", "case", "init", "repeat"].contains(name) ? "`\(name)`" : name
    }
}
