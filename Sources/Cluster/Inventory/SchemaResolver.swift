// Checks a parsed file against the schema. It reads the values, fills in the defaults, and collects all mistakes.

import CLI

struct SchemaResolver {
    private(set) var problems: [InventoryProblem] = []

    mutating func resolve(_ node: ParsedInventoryNode?, _ shape: SettingType, at path: String, place: SourcePosition) -> ResolvedSetting {
        switch shape {
        case .record(let settings): record(node, settings, shape, path, place)
        case .shorthand(let key, let settings): short(node, key, settings, shape, path, place)
        case .table(let rule, let value, let count): table(node, rule, value, count, shape, path, place)
        case .list(let element, let countMax): list(node, element, countMax, path, place)
        default: scalar(node, shape, path, place)
        }
    }

    // MARK: Groups

    private mutating func record(
        _ node: ParsedInventoryNode?, _ settings: [SettingDefinition], _ shape: SettingType, _ path: String, _ place: SourcePosition
    ) -> ResolvedSetting {
        var entries: [ParsedInventoryNode.Entry] = []
        if let node, !node.isNull {
            guard case .mapping(let written) = node.content else {
                addProblem(node.place, path, "\(node.kind) is not \(shape.allowed)")
                return ResolvedSetting(.absent, .file(node.place))
            }
            entries = unique(written, path)
        }
        for entry in entries {
            if let key = keyText(entry.key).map({ join(path, $0) }), InventorySchema.wasRemoved(key) {
                problems.append(InventoryProblem(.warning, at: entry.key.place, key, "was removed, and is ignored", remedy: "delete it"))
                continue
            }
            guard let name = keyText(entry.key), settings.contains(where: { $0.name == name }) else {
                unknown(entry.key, settings.map(\.name), path)
                continue
            }
        }
        let members = settings.map { setting in
            let entry = entries.first { keyText($0.key) == setting.name }
            let value = member(
                entry?.value, setting, join(path, setting.name), entry?.key.place ?? node?.place ?? place)
            return ResolvedSetting.Member(name: setting.name, value: value)
        }
        return ResolvedSetting(.record(members), node.map { .file($0.place) } ?? .defaults)
    }

    private mutating func member(_ node: ParsedInventoryNode?, _ setting: SettingDefinition, _ path: String, _ place: SourcePosition)
        -> ResolvedSetting
    {
        let isGiven = node.map { !$0.isNull } ?? false
        if setting.isRequired && !isGiven {
            addProblem(place, path, "is missing", "it must be \(setting.shape.allowed)")
            return ResolvedSetting(.absent, .defaults)
        }
        if setting.shape.settings != nil { return resolve(node, setting.shape, at: path, place: place) }
        let fallback = defaultValue(of: setting, path, place)
        var value = isGiven ? resolve(node, setting.shape, at: path, place: place) : fallback
        value.isDefault = value.content == fallback.content
        return value
    }

    private mutating func defaultValue(of setting: SettingDefinition, _ path: String, _ place: SourcePosition) -> ResolvedSetting {
        if case .table = setting.shape { return ResolvedSetting(.table([]), .defaults) }
        if case .list = setting.shape { return ResolvedSetting(.list([]), .defaults) }
        guard let text = setting.defaultText else { return ResolvedSetting(.absent, .defaults) }
        var value = scalar(ParsedInventoryNode(.scalar(text, plain: true), at: place), setting.shape, path, place)
        value.origin = .defaults
        return value
    }

    private mutating func short(
        _ node: ParsedInventoryNode?, _ key: String, _ settings: [SettingDefinition], _ shape: SettingType, _ path: String,
        _ place: SourcePosition
    ) -> ResolvedSetting {
        guard let node, case .scalar = node.content, !node.isNull else {
            return record(node, settings, shape, path, place)
        }
        let name = ParsedInventoryNode(.scalar(key, plain: true), at: node.place)
        let group = ParsedInventoryNode(.mapping([ParsedInventoryNode.Entry(name, node)]), at: node.place)
        return record(group, settings, shape, path, place)
    }

    private mutating func table(
        _ node: ParsedInventoryNode?, _ rule: StringValidationRule, _ value: SettingType, _ count: ClosedRange<Int>, _ shape: SettingType,
        _ path: String,
        _ place: SourcePosition
    ) -> ResolvedSetting {
        guard let node, !node.isNull else { return ResolvedSetting(.table([]), .defaults) }
        guard case .mapping(let written) = node.content else {
            addProblem(node.place, path, "\(node.kind) is not a group of keys", "keys: \(rule.allowed)")
            return ResolvedSetting(.table([]), .file(node.place))
        }
        var members: [ResolvedSetting.Member] = []
        for entry in unique(written, path) {
            guard let name = keyText(entry.key), rule.accepts(name) else {
                addProblem(entry.key.place, path, "\(entry.key.kind) is not a \(rule.name)", "allowed: \(rule.allowed)")
                continue
            }
            let resolved = resolve(entry.value, value, at: join(path, name), place: entry.key.place)
            members.append(ResolvedSetting.Member(name: name, value: resolved))
        }
        if !count.contains(written.count) {
            addProblem(
                node.place, path, "has \(written.count) keys", "allowed: \(count.lowerBound) to \(count.upperBound)")
        }
        return ResolvedSetting(.table(members.sorted { $0.name < $1.name }), .file(node.place))
    }

    private mutating func list(
        _ node: ParsedInventoryNode?, _ element: SettingType, _ countMax: Int, _ path: String, _ place: SourcePosition
    ) -> ResolvedSetting {
        guard let node, !node.isNull else { return ResolvedSetting(.list([]), .defaults) }
        guard case .sequence(let items) = node.content else {
            addProblem(node.place, path, "\(node.kind) is not a list", "write [a, b], or one `- value` per line")
            return ResolvedSetting(.list([]), .file(node.place))
        }
        if items.count > countMax {
            addProblem(node.place, path, "has \(items.count) values", "allowed: at most \(countMax)")
        }
        let values = items.enumerated().map { resolve($1, element, at: "\(path)[\($0)]", place: $1.place) }
        return ResolvedSetting(.list(values), .file(node.place))
    }

    /// Keeps the first of several equal keys and reports the others.
    private mutating func unique(_ entries: [ParsedInventoryNode.Entry], _ path: String) -> [ParsedInventoryNode.Entry] {
        var first: [String: SourcePosition] = [:]
        return entries.filter { entry in
            guard let name = keyText(entry.key) else { return true }
            if let earlier = first[name] {
                addProblem(entry.key.place, join(path, name), "is given twice", "the first is in line \(earlier.line)")
                return false
            }
            first[name] = entry.key.place
            return true
        }
    }

    private mutating func unknown(_ key: ParsedInventoryNode, _ names: [String], _ path: String) {
        guard let name = keyText(key) else {
            addProblem(key.place, path, "\(key.kind) cannot be a key")
            return
        }
        let secret = ["password", "secret", "token", "privateKey", "key"].contains {
            name.lowercased().hasSuffix($0.lowercased())
        }
        if name == "issuers" && path.hasSuffix("CA.key") {
            addProblem(
                key.place, join(path, name), "is no longer supported: each member's host renews its own certificates",
                "remove it, and see spec.tls.renewal")
        } else if secret {
            addProblem(
                key.place, join(path, name), "there is no such key, and an inventory holds no secrets",
                allowedKeys(names))
        } else if let near = nearest(name, names) {
            addProblem(key.place, join(path, name), "there is no such key", "did you mean \(near)?")
        } else {
            addProblem(key.place, join(path, name), "there is no such key", allowedKeys(names))
        }
    }

    private func allowedKeys(_ names: [String]) -> String { "allowed: " + names.sorted().joined(separator: ", ") }

    /// The known key that was probably meant.
    private func nearest(_ name: String, _ names: [String]) -> String? {
        let typed = name.lowercased()
        let ranked = names.map { candidate in (candidate, TypoSuggestions.distance(typed, candidate.lowercased())) }
            .sorted { ($0.1, $0.0) < ($1.1, $1.0) }
        guard let best = ranked.first else { return nil }
        if best.1 <= max(2, name.count / 3) { return best.0 }
        return names.first { $0.lowercased().hasPrefix(typed) || typed.hasPrefix($0.lowercased()) }
    }

    // MARK: Values

    private mutating func scalar(_ node: ParsedInventoryNode?, _ shape: SettingType, _ path: String, _ place: SourcePosition)
        -> ResolvedSetting
    {
        guard let node, !node.isNull, case .scalar(let text, let plain) = node.content else {
            addProblem(
                node?.place ?? place, path, "\(node?.kind ?? "nothing") is not a value", "allowed: \(shape.allowed)")
            return ResolvedSetting(.absent, .file(node?.place ?? place))
        }
        if looksSecret(text) {
            addProblem(
                node.place, path, "appears to contain a secret",
                "an inventory is meant to be shared and must not contain secrets")
            return ResolvedSetting(.absent, .file(node.place))
        }
        guard let content = read(text, plain, shape) else {
            addProblem(node.place, path, "\(node.kind) is not \(article(shape))", "allowed: \(shape.allowed)")
            return ResolvedSetting(.absent, .file(node.place))
        }
        return ResolvedSetting(content, .file(node.place))
    }

    private func read(_ text: String, _ plain: Bool, _ shape: SettingType) -> ResolvedSetting.Content? {
        switch shape {
        case .text(let rule): rule.accepts(text) ? .text(text) : nil
        case .choice(let words): words.contains(text) ? .text(text) : nil
        case .flag:
            if !plain {
                nil
            } else if ["true", "yes", "on"].contains(text) {
                .flag(true)
            } else if ["false", "no", "off"].contains(text) {
                .flag(false)
            } else {
                nil
            }
        case .integer(let range): Int64(text).flatMap { plain && range.contains($0) ? .integer($0) : nil }
        case .size(let range): SizeLiteral.parse(text).flatMap { range.contains($0) ? .size($0) : nil }
        case .duration(let range): DurationText.parse(text).flatMap { range.contains($0) ? .duration($0) : nil }
        case .fraction(let range): Double(text).flatMap { plain && range.contains($0) ? .fraction($0) : nil }
        case .list, .table, .record, .shorthand: nil
        }
    }

    private func article(_ shape: SettingType) -> String {
        switch shape {
        case .text(let rule): (rule.name == "address" ? "an " : rule.name == "text" ? "" : "a ") + rule.name
        case .choice: "a valid choice"
        case .flag: "true or false"
        case .integer: "a number in range"
        case .size: "a size in range, such as 8GiB"
        case .duration: "a duration in range, such as 100ms, 1h or 30d"
        case .fraction: "a fraction in range"
        case .list, .table, .record, .shorthand: "a value"
        }
    }

    private func looksSecret(_ text: String) -> Bool {
        let upper = text.uppercased()
        return upper.contains("PRIVATE KEY-----") || upper.hasPrefix("AGE-SECRET-KEY-")
    }

    private func keyText(_ node: ParsedInventoryNode) -> String? {
        if case .scalar(let text, _) = node.content { text } else { nil }
    }

    private func join(_ path: String, _ name: String) -> String { path.isEmpty ? name : "\(path).\(name)" }

    private mutating func addProblem(_ place: SourcePosition, _ path: String, _ what: String, _ remedy: String = "") {
        problems.append(InventoryProblem(at: place, path, what, remedy: remedy))
    }
}
