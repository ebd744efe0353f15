// Formats the help of Covey's own commands, for a terminal of 80 columns. The tools that etcd also has keep etcd's layouts.

package struct WrappedHelpFormatter: Sendable {
    private let root: Command

    private static let width = 80
    private static let optionIndent = "        "

    package init(root: Command) { self.root = root }

    package func text(_ path: [String], _ command: Command) -> String {
        let name = ([root.name] + path).joined(separator: " ")
        var usage = command.runnable ? [[name, command.arguments, "[options]"].filter { !$0.isEmpty }.joined(separator: " ")] : []
        if !command.commands.isEmpty { usage.append(name + " COMMAND [options]") }
        var sections = [
            Self.wrap("\(name): \(command.summary)"), "Usage:\n" + usage.map { Self.wrap($0, first: "  ", rest: "    ") }.joined(),
        ]
        if !command.commands.isEmpty { sections.append("Commands:\n" + list(command.visibleCommands)) }
        if !command.description.isEmpty { sections.append(reflow(command.description)) }
        let options = (command.options + command.sharedOptions + root.inheritedOptions(along: path)).filter { !$0.hidden }
        if !options.isEmpty { sections.append("Options:\n" + options.sorted { $0.name < $1.name }.map(entry).joined()) }
        return sections.joined(separator: "\n")
    }

    private func list(_ commands: [Command]) -> String {
        let indent = (commands.map(\.name.count).max() ?? 0) + 4
        return commands.map { command in
            let label = "  " + command.name + String(repeating: " ", count: indent - 2 - command.name.count)
            return Self.wrap(command.summary, first: label, rest: String(repeating: " ", count: indent))
        }.joined()
    }

    private func entry(_ option: Option) -> String {
        let value =
            switch option.kind {
            case .bool: ""
            case .duration: " DURATION"
            case .integer, .unsigned, .float: " NUMBER"
            case .list: " LIST"
            case .text: " " + (option.choices.isEmpty ? "VALUE" : option.choices.joined(separator: "|"))
            }
        let shown = option.shownDefault ?? option.defaultText
        let summary = option.summary + (shown.isEmpty || shown == "false" ? "" : " Default: \(shown).")
        return "  " + (option.shorthand.map { "-\($0), " } ?? "") + "--\(option.name)\(value)\n"
            + Self.wrap(summary, first: Self.optionIndent, rest: Self.optionIndent)
    }

    /// Joins the lines of each paragraph and wraps them again. Indented lines, such as examples, stay as they are.
    private func reflow(_ description: String) -> String {
        var (text, paragraph) = ("", "")
        for line in description.split(separator: "\n", omittingEmptySubsequences: false) {
            if line.isEmpty || line.hasPrefix(" ") {
                text += (paragraph.isEmpty ? "" : Self.wrap(paragraph)) + line + "\n"
                paragraph = ""
            } else {
                paragraph += " " + line
            }
        }
        return text + (paragraph.isEmpty ? "" : Self.wrap(paragraph))
    }

    /// `first` starts the first line, and `rest` the others.
    private static func wrap(_ text: String, first: String = "", rest: String = "") -> String {
        var (lines, line, isBlank) = ("", first, true)
        for word in text.split(whereSeparator: \.isWhitespace) {
            if !isBlank, line.count + 1 + word.count > width {
                lines += line + "\n"
                (line, isBlank) = (rest, true)
            }
            line += (isBlank ? "" : " ") + word
            isBlank = false
        }
        return lines + line + "\n"
    }
}
