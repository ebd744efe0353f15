// Turns the arguments and flags of put, get and del into requests. Commands and the lines of a transaction share these rules.

import CLI
import EtcdToolSupport
import Primitives
import Protobuf

package enum KeyArguments {
    /// `input`: supplies a missing value; nil within a transaction, where there is no input.
    package static func put(
        _ words: [String], _ values: OptionValues, input: (() throws(ToolError) -> Bytes)?
    ) throws(ToolError) -> PutRequest {
        let missing = ToolError.arguments("put command needs 1 argument and input from stdin or 2 arguments")
        guard let key = words.first else { throw missing }
        var request = PutRequest()
        request.key = ArgumentBytesCodec.bytes(of: key)
        request.ignoreValue = values.bool("ignore-value")
        if request.ignoreValue {
            guard words.count == 1 else {
                throw .arguments("put command needs only 1 argument when 'ignore-value' is set")
            }
        } else if words.count > 1 {
            request.value = ArgumentBytesCodec.bytes(of: words[1])
        } else {
            request.value = try input?() ?? []
            guard !request.value.isEmpty else { throw missing }
        }
        do {
            request.lease = try GoStrconv.parseInt(values.text("lease"), base: 16)
        } catch {
            throw .arguments(
                "bad lease ID (\(NumberArguments.errorMessage("ParseInt", values.text("lease"), error))), expecting ID in Hex")
        }
        request.prevKv = values.bool("prev-kv")
        request.ignoreLease = values.bool("ignore-lease")
        return request
    }

    package static func get(_ words: [String], _ values: OptionValues) throws(ToolError) -> RangeRequest {
        let range = try keyRange(words, values, command: "get", wordsMax: nil)
        if values.bool("prefix") && values.bool("from-key") { throw bothRanges }
        if values.bool("keys-only") && values.bool("count-only") {
            throw .arguments("`--keys-only` and `--count-only` cannot be set at the same time, choose one")
        }
        var request = RangeRequest()
        switch values.text("consistency") {
        case "s": request.serializable = true
        case "l": break
        case let other: throw ToolError(.badFeature, "unknown consistency flag \(GoStrconv.quote(other))")
        }
        (request.sortOrder, request.sortTarget) = try sorting(values)
        if words.count > 1 && (values.bool("prefix") || values.bool("from-key")) {
            throw .arguments(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set")
        }
        request.key = range.key
        request.rangeEnd = range.end
        request.limit = values.integer("limit")
        request.revision = values.integer("rev")
        request.keysOnly = values.bool("keys-only")
        request.countOnly = values.bool("count-only")
        (request.minCreateRevision, request.maxCreateRevision) = try revisions("Create", values)
        (request.minModRevision, request.maxModRevision) = try revisions("Mod", values)
        return request
    }

    /// Reads `--min-create-rev` and `--max-create-rev`, or the same for modifications.
    private static func revisions(_ kind: String, _ values: OptionValues) throws(ToolError) -> (least: Int64, greatest: Int64) {
        let least = max(0, values.integer("min-\(kind.lowercased())-rev"))
        let greatest = max(0, values.integer("max-\(kind.lowercased())-rev"))
        guard greatest == 0 || least <= greatest else {
            throw ToolError(.badFeature, "getMin\(kind)Rev(=\(least)) > getMax\(kind)Rev(=\(greatest))")
        }
        return (least, greatest)
    }

    package static func delete(_ words: [String], _ values: OptionValues) throws(ToolError) -> DeleteRangeRequest {
        let range = try keyRange(words, values, command: "del", wordsMax: 2)
        if values.bool("prefix") && values.bool("from-key") { throw bothRanges }
        if words.count > 1 && (values.bool("prefix") || values.bool("from-key")) {
            throw .arguments(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set")
        }
        var request = DeleteRangeRequest()
        request.key = range.key
        request.rangeEnd = range.end
        request.prevKv = values.bool("prev-kv")
        return request
    }

    private static let bothRanges = ToolError.arguments(
        "`--prefix` and `--from-key` cannot be set at the same time, choose one")

    private static func keyRange(
        _ words: [String], _ values: OptionValues, command: String, wordsMax: Int?
    ) throws(ToolError) -> RequestedRange {
        guard let first = words.first, words.count <= wordsMax ?? .max else {
            throw .arguments("\(command) command needs one argument as key and an optional argument as range_end")
        }
        let key = ArgumentBytesCodec.bytes(of: first)
        if values.bool("prefix") { return .prefix(key) }
        if values.bool("from-key") { return .from(key) }
        return RequestedRange(key: key, end: words.count > 1 ? ArgumentBytesCodec.bytes(of: words[1]) : [])
    }

    /// Reads `--order` and `--sort-by`. `--sort-by` without `--order` sorts in ascending order.
    private static func sorting(
        _ values: OptionValues
    ) throws(ToolError) -> (RangeRequest.SortOrder, RangeRequest.SortTarget) {
        let orderText = values.text("order")
        let targetText = values.text("sort-by")
        var order = RangeRequest.SortOrder.none
        switch orderText.uppercased() {
        case "": break
        case "ASCEND": order = .ascend
        case "DESCEND": order = .descend
        default: throw ToolError(.badFeature, "bad sort order \(orderText)")
        }
        var target = RangeRequest.SortTarget.key
        switch targetText.uppercased() {
        case "", "KEY": break
        case "CREATE": target = .create
        case "MODIFY": target = .mod
        case "VALUE": target = .value
        case "VERSION": target = .version
        default: throw ToolError(.badFeature, "bad sort target \(targetText)")
        }
        if !targetText.isEmpty && orderText.isEmpty { order = .ascend }
        return (order, target)
    }
}
