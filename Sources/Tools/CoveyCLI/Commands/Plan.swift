// `covey inventory plan`: shows what `covey apply` would do, or explains a setting and where its value comes from.

import CLI
import IO
import Inventory
import Operations

extension Subcommand {
    static let plan = Subcommand.onInventory(
        Command(
            "plan", CommonOptions.inventory, "show what `covey apply` would change, or explain a setting",
            options: CommonOptions.standard + [
                Option(
                    "explain", .text, "Explain one setting: what it does, its possible values, its value here, and where that comes from.")
            ]),
        unusedOptions: [.conflicts("explain", "output")]
    ) { command in
        let key = command.values.text("explain")
        guard !key.isEmpty else {
            return command.run { command, session throws(OperationError) in try await command.apply(session, isDryRun: true) }
        }
        do throws(SettingExplanation.Failure) {
            TerminalOutput.data(try SettingExplanation.of(key, in: command.inventory, file: command.file.path).text)
            return 0
        } catch { return command.report(OperationError(.usage, text: "\(error)")) }
    }
}
