// Parses the input of `txn`: comparisons, success requests and failure requests, each section ended by a blank line.
//
//     value("foo") = "bar"
//
//     put foo "new value"
//
//     get foo
//

import CLI
import EtcdToolSupport
import Primitives
import Protobuf

package struct TransactionScript {
    /// Reads the next line without its line break; nil at the end of the input.
    package var nextLine: () -> String?
    /// Called before each section in interactive mode.
    package var prompt: ((String) -> Void)?

    package init(nextLine: @escaping () -> String?, prompt: ((String) -> Void)? = nil) {
        self.nextLine = nextLine
        self.prompt = prompt
    }

    package func read() throws(ToolError) -> TxnRequest {
        var request = TxnRequest()
        prompt?("compares:")
        request.compare = try part(TransactionScript.comparison)
        prompt?("success requests (get, put, del):")
        request.success = try part(TransactionScript.operation)
        prompt?("failure requests (get, put, del):")
        request.failure = try part(TransactionScript.operation)
        return request
    }

    private func part<Item>(_ parse: (String) throws(ToolError) -> Item) throws(ToolError) -> [Item] {
        var items: [Item] = []
        while true {
            guard let line = nextLine() else { throw ToolError(.badInput, "EOF") }
            let trimmed = TransactionScript.trimmed(line)
            if trimmed.isEmpty { return items }
            items.append(try parse(trimmed))
        }
    }

    private static func trimmed(_ line: String) -> String {
        var text = Substring(line)
        while text.first?.isWhitespace == true { text.removeFirst() }
        while text.last?.isWhitespace == true { text.removeLast() }
        return String(text)
    }

    // MARK: Comparisons

    /// Parses a comparison such as `mod("key") > "5"`.
    package static func comparison(_ line: String) throws(ToolError) -> Compare {
        guard let parenthesis = line.firstIndex(of: "(") else {
            throw ToolError(.badInput, "malformed comparison: \(line)")
        }
        let target = line[..<parenthesis]
        var text = LineScanner(line[line.index(after: parenthesis)...])
        func malformed(_ key: Bytes, _ sign: String) -> ToolError {
            let understood = "\(target)(\(GoStrconv.quote(key))) \(sign) \"\""
            return ToolError(.badInput, "malformed comparison: \(line); got \(understood)")
        }
        guard let key = text.quoted() else { throw malformed([], "") }
        guard text.consume(")"), text.rest.first.map(LineScanner.isBlank) == true else { throw malformed(key, "") }
        text.skipBlanks()
        let sign = text.word()
        text.skipBlanks()
        guard let operand = text.quoted() else { throw malformed(key, sign) }
        var compare = Compare()
        compare.key = key
        switch sign {
        case "=": compare.result = .equal
        case "!=": compare.result = .notEqual
        case "<": compare.result = .less
        case ">": compare.result = .greater
        default: throw ToolError(.badInput, "malformed comparison: \(line) (unknown operator \(sign))")
        }
        func number(_ base: Int) throws(ToolError) -> Int64 {
            do { return try GoStrconv.parseInt(String(decoding: operand, as: UTF8.self), base: base) } catch {
                throw ToolError(.badInput, "invalid txn compare request: \(line)")
            }
        }
        switch target {
        case "ver", "version": (compare.target, compare.targetUnion) = (.version, .version(try number(10)))
        case "c", "create": (compare.target, compare.targetUnion) = (.create, .createRevision(try number(10)))
        case "m", "mod": (compare.target, compare.targetUnion) = (.mod, .modRevision(try number(10)))
        case "val", "value": (compare.target, compare.targetUnion) = (.value, .value(operand))
        case "lease": (compare.target, compare.targetUnion) = (.lease, .lease(try number(16)))
        default: throw ToolError(.badInput, "malformed comparison: \(line) (unknown target \(target))")
        }
        return compare
    }

    // MARK: Operations

    private static let parser: CommandLineParser = {
        var root = Command("txn")
        let every = EmulatedRelease(nil, isEtcds: true)
        root.commands = [CtlCommandTree.put, CtlCommandTree.get(every), CtlCommandTree.delete(every)]
        root.runnable = false
        return CommandLineParser(root, prefixMatching: true)
    }()

    /// Parses an operation such as `put key "value" --lease=12ab`.
    package static func operation(_ line: String) throws(ToolError) -> RequestOp {
        let words = try ShellWords.split(line)
        guard words.count >= 2 else { throw ToolError(.badInput, "invalid txn compare request: \(line)") }
        let result: CommandLineResult
        do { result = try parser.parse(words) } catch { throw ToolError(.badInput, "invalid txn request: \(line)") }
        guard case .run(let command) = result else { throw ToolError(.badInput, "invalid txn request: \(line)") }
        var operation = RequestOp()
        switch command.name {
        case "put": operation.request = .requestPut(try KeyArguments.put(command.arguments, command.values, input: nil))
        case "get": operation.request = .requestRange(try KeyArguments.get(command.arguments, command.values))
        case "del": operation.request = .requestDeleteRange(try KeyArguments.delete(command.arguments, command.values))
        default: throw ToolError(.badInput, "invalid txn request: \(line)")
        }
        return operation
    }
}
