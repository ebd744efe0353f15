// The requests of an operation about the authorities that a host trusts.

import JSON

/// Trust these authorities, and no others, in one role. Step `trust`.
package struct TrustOrder: HostOrder {
    package static let name = "trust"

    package var role: HeldAuthority
    /// The certificates of these authorities, as a bundle.
    package var bundle: String

    package init(role: HeldAuthority, bundle: [UInt8]) {
        self.role = role
        self.bundle = String(decoding: bundle, as: UTF8.self)
    }

    package init?(_ json: JSONValue) {
        guard let role = json["role"]?.string.flatMap({ HeldAuthority(rawValue: $0) }), let bundle = json["bundle"]?.string, !bundle.isEmpty
        else { return nil }
        (self.role, self.bundle) = (role, bundle)
    }

    package var json: JSONValue { .object([.init("role", .string(role.rawValue)), .init("bundle", .string(bundle))]) }
}

/// Ask which authorities the host trusts in one role, and which one issued its certificate. The answer is a `Rotation.Host`.
/// Question `trusted`.
package struct TrustQuestion: HostOrder {
    package static let name = "trusted"

    package var role: HeldAuthority

    package init(_ role: HeldAuthority) { self.role = role }

    package init?(_ json: JSONValue) {
        guard let role = json["role"]?.string.flatMap({ HeldAuthority(rawValue: $0) }) else { return nil }
        self.role = role
    }

    package var json: JSONValue { .object([.init("role", .string(role.rawValue))]) }
}

extension Rotation.Host {
    package init?(_ json: JSONValue) {
        func names(_ value: JSONValue?) -> Set<String>? { value?.array.map { Set($0.compactMap(\.string)) } }
        guard let issuers = names(json["issuers"]) else { return nil }
        self.init(trusts: names(json["trusts"]), takes: names(json["takes"]), issuers: issuers)
    }

    package var json: JSONValue {
        func value(_ names: Set<String>?) -> JSONValue { names.map { .array($0.sorted().map { .string($0) }) } ?? .null }
        return .object([.init("trusts", value(trusts)), .init("takes", value(takes)), .init("issuers", value(issuers))])
    }
}
