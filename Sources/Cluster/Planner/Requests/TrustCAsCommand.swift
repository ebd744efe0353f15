// Requests about the CAs that a host trusts.

import JSON

/// Step `trust`: trust exactly these CAs for one role.
package struct TrustCAsCommand: AgentCommand {
    package static let name = "trust"

    package var role: CAKind
    /// The certificates of these CAs, as a bundle.
    package var bundle: String

    package init(role: CAKind, bundle: [UInt8]) {
        self.role = role
        self.bundle = String(decoding: bundle, as: UTF8.self)
    }

    package init?(_ json: JSONValue) {
        guard let role = json["role"]?.string.flatMap({ CAKind(rawValue: $0) }), let bundle = json["bundle"]?.string,
            !bundle.isEmpty
        else { return nil }
        (self.role, self.bundle) = (role, bundle)
    }

    package var json: JSONValue { .object([.init("role", .string(role.rawValue)), .init("bundle", .string(bundle))]) }
}

/// Query `trusted`: which CAs the host trusts for one role, and which issued its certificates. Returns a `CARotation.Host`.
package struct TrustedCAsQuery: AgentCommand {
    package static let name = "trusted"

    package var role: CAKind

    package init(_ role: CAKind) { self.role = role }

    package init?(_ json: JSONValue) {
        guard let role = json["role"]?.string.flatMap({ CAKind(rawValue: $0) }) else { return nil }
        self.role = role
    }

    package var json: JSONValue { .object([.init("role", .string(role.rawValue))]) }
}

extension CARotation.Host {
    package init?(_ json: JSONValue) {
        func names(_ value: JSONValue?) -> Set<String>? { value?.array.map { Set($0.compactMap(\.string)) } }
        guard let issuers = names(json["issuers"]) else { return nil }
        self.init(trusts: names(json["trusts"]), accepts: names(json["accepts"]), issuers: issuers)
    }

    package var json: JSONValue {
        func value(_ names: Set<String>?) -> JSONValue { names.map { .array($0.sorted().map { .string($0) }) } ?? .null }
        return .object([.init("trusts", value(trusts)), .init("accepts", value(accepts)), .init("issuers", value(issuers))])
    }
}
