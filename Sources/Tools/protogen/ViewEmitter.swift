// Writes the borrowed view of a message marked `@view`. Numbers are read, and payloads stay where they are, so decoding a view
// allocates and copies nothing.

struct ViewEmitter {
    private let source: MessageEmitter

    init(_ source: MessageEmitter) throws(GeneratorError) {
        self.source = source
        for field in source.fields where field.kind.isNumeric {
            if field.presence == .repeated || field.presence == .packed {
                throw GeneratorError("\(source.fullName): a view has no lists of numbers")
            }
        }
    }

    func emit(_ out: inout CodeWriter) {
        out.add("/// \(source.message.name), borrowed from its bytes.")
        out.open("package struct \(source.message.name)View: ~Escapable {")
        for field in source.fields {
            out.add("package var \(field.name): \(type(field))")
            if hasFlag(field) { out.add("package var \(flag(field)) = false") }
        }
        for name in source.message.oneofs {
            out.add("/// The field number of the member that is set; 0 for none.")
            out.add("package var \(SwiftNames.member(name))Field: UInt32 = 0")
        }
        out.add("")
        out.add("@_lifetime(copy bytes)")
        out.open("package init(decoding bytes: RawSpan) throws(WireError) {")
        for field in source.fields { out.add("\(field.name) = \(initial(field))") }
        out.add("var reader = WireReader(bytes)")
        out.open("while let field = try reader.nextFieldInline() {")
        out.add("switch field {")
        for field in source.fields { emitCase(field, &out) }
        out.add("default: try reader.skip()")
        out.add("}")
        out.close("}")
        out.close("}")
        emitSize(&out)
        out.close("}")
        out.add("")
    }

    private func emitSize(_ out: inout CodeWriter) {
        out.add("")
        out.add("/// The size of these fields when they are written.")
        out.open("package var encodedSize: Int {")
        out.add("var size = 0")
        for field in source.fields {
            let isAlways = field.presence == .required || field.presence == .explicit
            let (number, name) = (field.proto.number, field.name)
            let size =
                if isList(field) {
                    "\(name).encodedSize"
                } else if field.kind.isNumeric {
                    "Varint.\(isAlways ? "requiredSize" : "fieldSize")(\(number), Varint.bits(\(name)))"
                } else if isAlways {
                    "Varint.payloadFieldSize(\(number), \(name).byteCount)"
                } else {
                    "Varint.bytesFieldSize(\(number), \(name))"
                }
            var condition = hasFlag(field) ? "if \(flag(field)) " : ""
            if let oneof = field.proto.oneof {
                condition = "if \(SwiftNames.member(source.message.oneofs[oneof]))Field == \(number) "
            }
            out.add(condition.isEmpty ? "size &+= \(size)" : "\(condition){ size &+= \(size) }")
        }
        out.add("return size")
        out.close("}")
    }

    private func isList(_ field: EmittedField) -> Bool { field.presence == .repeated }

    private func type(_ field: EmittedField) -> String {
        if isList(field) { return "RepeatedPayloads" }
        return field.kind.isNumeric ? field.kind.swift : "RawSpan"
    }

    /// Whether the view needs a presence flag for this field. An optional payload does, because a missing one would equal an empty one.
    private func hasFlag(_ field: EmittedField) -> Bool { field.presence == .explicit && field.proto.oneof == nil }
    private func flag(_ field: EmittedField) -> String { "has" + SwiftNames.upperFirst(field.name) }

    private func initial(_ field: EmittedField) -> String {
        if isList(field) { return "RepeatedPayloads(bytes, field: \(field.proto.number))" }
        if field.kind.isNumeric { return field.kind.zero }
        return "bytes.extracting(first: 0)"
    }

    private func emitCase(_ field: EmittedField, _ out: inout CodeWriter) {
        let reading =
            if isList(field) {
                "try \(field.name).met(&reader)"
            } else if field.kind.isNumeric {
                "try reader.read(&\(field.name))"
            } else {
                "\(field.name) = try reader.borrowInline()"
            }
        let oneof = field.proto.oneof
        guard oneof != nil || hasFlag(field) else {
            out.add("case \(field.proto.number): \(reading)")
            return
        }
        out.open("case \(field.proto.number):")
        out.add(reading)
        if let oneof {
            out.add("\(SwiftNames.member(source.message.oneofs[oneof]))Field = \(field.proto.number)")
        } else {
            out.add("\(flag(field)) = true")
        }
        out.depth -= 1
    }
}
