// HPACK decoding (RFC 7541): decodes a header block into a list of fields and updates the connection's dynamic table. An invalid block is a
// connection error, because the two sides' tables may differ afterwards. An oversized header list is not: the whole block is still decoded
// to keep the table in sync, and the excess fields are dropped.

import Primitives

package enum HPACKError: Error, Equatable {
    /// The block ends within a field.
    case truncated
    case numberTooLarge
    /// There is no field with this index.
    case index(Int)
    case huffman
    /// The peer requested a larger table than is allowed.
    case tableSize(Int)
    /// The size of the table may only change at the beginning of a block.
    case misplacedTableSize
}

package struct HPACKDecoder {
    package private(set) var table: HPACKDynamicTable

    package init(tableBytesMax: Int = 4096) { table = HPACKDynamicTable(limit: tableBytesMax) }

    /// Appends all fields of a complete header block. Returns false, leaving `fields` incomplete, if their HPACK size exceeds `bytesMax`.
    package mutating func decode(
        _ block: RawSpan, into fields: inout HeaderFieldList, bytesMax: Int
    ) throws(HPACKError) -> Bool {
        var at = 0
        var left = bytesMax
        var isFirst = true
        while at < block.byteCount {
            let kind = block[byte: at]
            if kind & 0xe0 == 0x20 {
                guard isFirst else { throw .misplacedTableSize }
                let size = try HPACKDecoder.number(block, &at, bits: 5)
                guard table.resize(size) else { throw .tableSize(size) }
                continue
            }
            isFirst = false
            if kind & 0x80 != 0 {
                try indexed(HPACKDecoder.number(block, &at, bits: 7), &fields, &left)
            } else {
                try literal(block, &at, isKept: kind & 0x40 != 0, &fields, &left)
            }
        }
        return left >= 0
    }

    private func indexed(_ index: Int, _ fields: inout HeaderFieldList, _ left: inout Int) throws(HPACKError) {
        let size = try recordBytes(index) - HeaderFieldList.headerBytes + HPACKDynamicTable.overhead
        // An indexed field takes one byte but can expand to kilobytes, so check the limit before copying it.
        guard left >= size else {
            left = -1
            return
        }
        left -= size
        appendRecord(index, to: &fields)
    }

    private mutating func literal(
        _ block: RawSpan, _ at: inout Int, isKept: Bool, _ fields: inout HeaderFieldList, _ left: inout Int
    ) throws(HPACKError) {
        let index = try HPACKDecoder.number(block, &at, bits: isKept ? 6 : 4)
        let start = fields.bytes.count
        let name = start + HeaderFieldList.headerBytes
        if index == 0 {
            fields.appendLengths()
            try HPACKDecoder.string(block, &at, into: &fields.bytes)
        } else {
            let nameBytes = try nameBytes(index)
            appendRecord(index, to: &fields, upTo: HeaderFieldList.headerBytes + nameBytes)
        }
        let value = fields.bytes.count
        try HPACKDecoder.string(block, &at, into: &fields.bytes)
        let end = fields.bytes.count
        fields.setLengths(start, name: value - name, value: end - value)
        if isKept { table.insert(fields.bytes.rawSpan.extracting(start..<end)) }
        let size = end - name + HPACKDynamicTable.overhead
        left = left >= size ? left - size : -1
        if left < 0 { fields.bytes.removeSubrange(start...) }
    }

    // MARK: Both tables

    private func recordBytes(_ index: Int) throws(HPACKError) -> Int {
        guard index > 0 else { throw .index(index) }
        if index <= HPACKStaticTable.count { return HPACKStaticTable.ranges[index - 1].count }
        guard index - HPACKStaticTable.count <= table.count else { throw .index(index) }
        return table[index - HPACKStaticTable.count - 1].byteCount
    }

    private func nameBytes(_ index: Int) throws(HPACKError) -> Int {
        _ = try recordBytes(index)
        if index <= HPACKStaticTable.count {
            let records = HPACKStaticTable.records
            return HeaderFieldList.nameLength(records.rawSpan.extracting(HPACKStaticTable.ranges[index - 1]))
        }
        return HeaderFieldList.nameLength(table[index - HPACKStaticTable.count - 1])
    }

    /// Appends the table entry at `index` to `fields`, truncated to `end` bytes.
    private func appendRecord(_ index: Int, to fields: inout HeaderFieldList, upTo end: Int = .max) {
        if index <= HPACKStaticTable.count {
            let records = HPACKStaticTable.records
            let record = records.rawSpan.extracting(HPACKStaticTable.ranges[index - 1])
            fields.bytes.append(record.extracting(0..<min(end, record.byteCount)))
        } else {
            let record = table[index - HPACKStaticTable.count - 1]
            fields.bytes.append(record.extracting(0..<min(end, record.byteCount)))
        }
    }

    // MARK: Numbers and strings

    /// Decodes an HPACK integer at `at`. The low bits of the first byte hold the value, or signal continuation bytes. Four of those are
    /// enough for any allowed table or string size.
    private static func number(_ block: RawSpan, _ at: inout Int, bits: Int) throws(HPACKError) -> Int {
        let mask = 1 << bits - 1
        var number = Int(block[byte: at]) & mask
        at += 1
        if number < mask { return number }
        for shift in [0, 7, 14, 21] {
            guard at < block.byteCount else { throw .truncated }
            let byte = Int(block[byte: at])
            at += 1
            number += (byte & 0x7f) << shift
            if byte & 0x80 == 0 { return number }
        }
        throw .numberTooLarge
    }

    private static func string(_ block: RawSpan, _ at: inout Int, into bytes: inout [UInt8]) throws(HPACKError) {
        guard at < block.byteCount else { throw .truncated }
        let isHuffman = block[byte: at] & 0x80 != 0
        let count = try number(block, &at, bits: 7)
        guard count <= block.byteCount - at else { throw .truncated }
        let string = block.extracting(at..<at + count)
        at += count
        if !isHuffman {
            bytes.append(string)
        } else if !HuffmanCode.standard.decode(string, into: &bytes) {
            throw .huffman
        }
    }
}
