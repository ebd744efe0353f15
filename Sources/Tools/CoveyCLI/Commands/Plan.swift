// `covey plan`: shows what `covey up` would do, or explains a setting and where its value comes from.

import CLI
import Certificates
import ClusterIO
import Crypto
import Inventory
import Linux
import Operations
import Planner

extension Subcommand {
    static let plan = Subcommand.local(
        Command(
            "plan", CommonOptions.inventory, "show what `covey up` would do, or explain a setting",
            options: [
                CommonOptions.localFile, CommonOptions.localState,
                Option(
                    "explain", .text, "Explain one setting: what it does, its possible values, its value here, and where that comes from."),
            ]),
        unusedOptions: [.conflicts("explain", "output")]
    ) { file, values in
        PlanCommand(file, stateDirectory: values.text("state-dir"), explain: values.text("explain"), asJSON: values.asJSON).run()
    }
}

private struct PlanCommand {
    let file: InventoryFile
    let stateDirectory: String
    let explain: String
    let asJSON: Bool

    init(_ file: InventoryFile, stateDirectory: String, explain: String, asJSON: Bool = false) {
        self.asJSON = asJSON
        self.file = file
        self.explain = explain
        self.stateDirectory = stateDirectory
    }

    func run() -> Int32 {
        if !explain.isEmpty {
            do throws(SettingExplanation.Failure) {
                TerminalOutput.data(try SettingExplanation.of(explain, in: file.inventory, file: file.path).text)
                return 0
            } catch {
                TerminalOutput.problem("\(error)", of: "plan")
                return 2
            }
        }
        guard file.inventory.supervisor == .processes else {
            TerminalOutput.problem(
                "\(file.path) describes a multi-host cluster; to see its plan: covey apply --dry-run -f \(file.path)", of: "plan")
            return 3
        }
        do throws(OperationError) {
            let directory = try StateDirectory(stateDirectory, of: file.inventory)
            try directory.checkOwner(file)
            let ledger = FileSystem.mayExist(directory.ledger) ? try Ledger.load(directory.ledger) : nil
            if FileSystem.mayExist(directory.ledger) && ledger == nil {
                throw OperationError(
                    code: 3, text: "\(directory.ledger) is not a valid membership ledger; restore it from a copy")
            }
            let members = try UpCommand.localState(file.inventory, directory)
            do throws(LocalClusterPlan.Refusal) {
                let plan = try LocalClusterPlan.decide(file.inventory, ledger, members)
                if asJSON {
                    TerminalOutput.document(plan.json(file.inventory))
                } else {
                    TerminalOutput.data(plan.text(file.inventory, ledger))
                }
                return 0
            } catch { throw OperationError(code: 3, text: "\(error.what).\n\(error.next)") }
        } catch {
            TerminalOutput.problem(error.text, of: "plan")
            return error.code
        }
    }
}
