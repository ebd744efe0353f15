/// Finds the events in the bytes of a watch stream as they arrive. It skips keys and values, so it never has to assemble a message.
struct WatchScanner {
    enum Item {
        case created
        case canceled
        case event(revision: Int64, isDelete: Bool)
    }

    private enum Message { case response, event, keyValue }

    /// The messages that enclose the current position, and the positions at which they end.
    private var enclosing: [(message: Message, end: Int)] = []
    private var position = 0
    private var bytesToSkip = 0
    /// The varint or gRPC prefix that is being read, and how many of its bytes have arrived.
    private var number: UInt64 = 0
    private var numberBytes = 0
    private var tag: UInt64?
    private var revision: Int64 = 0
    private var isDelete = false

    mutating func scan(_ bytes: Span<UInt8>, into items: inout [Item]) {
        var offset = 0
        while offset < bytes.count {
            let count = max(1, min(bytesToSkip, bytes.count - offset))
            position += count
            if bytesToSkip > 0 { bytesToSkip -= count } else { consume(bytes[offset], into: &items) }
            offset += count
            while enclosing.last?.end == position {
                guard enclosing.removeLast().message == .event else { continue }
                items.append(.event(revision: revision, isDelete: isDelete))
                isDelete = false
            }
        }
    }

    private mutating func consume(_ byte: UInt8, into items: inout [Item]) {
        numberBytes += 1
        if let message = enclosing.last?.message {
            number |= UInt64(byte & 0x7f) << (7 * (numberBytes - 1))
            guard byte < 0x80 else { return }
            if let tag { readField(tag, of: message, into: &items) }
            tag = tag == nil ? number : nil
        } else {
            number = number << 8 | UInt64(byte)
            guard numberBytes == 5 else { return }
            enter(.response)
        }
        (number, numberBytes) = (0, 0)
    }

    /// These messages have only varints and length-delimited fields, so `number` is the field's value or its length.
    private mutating func readField(_ tag: UInt64, of message: Message, into items: inout [Item]) {
        switch (message, tag >> 3) {
        case (.response, 3): items.append(.created)
        case (.response, 4): items.append(.canceled)
        case (.response, 11): enter(.event)
        case (.event, 1): isDelete = number == 1
        case (.event, 2): enter(.keyValue)
        case (.keyValue, 3): revision = Int64(number)
        default: if tag & 7 == 2 { bytesToSkip = Int(number) }
        }
    }

    private mutating func enter(_ message: Message) { enclosing.append((message, position + Int(number))) }
}
