// The end of a seed with a healthy cluster: something that the years have left behind must have no effect on it (ADR 50).

import Advice
import AgentProtocol
import Inventory
import Operations
import Protobuf
import Rules

struct Leftovers {
    private let user: Operator
    private var world: World { user.world }
    private var voters: [SimulatedHost] { user.machine.file.inventory.voters.map { world.host($0.name) } }

    init(_ user: Operator) { self.user = user }

    func run() async {
        let episodes = [
            discardSpare,
        ]
        do { try await episodes[world.rotating(among: episodes.count)]() } catch { world.violation("without any fault: \(error)") }
    }

    private func discardSpare() async throws {
        let inventory = user.machine.file.inventory
        guard let spare = inventory.hosts.filter({ $0.role == .spare }).map({ world.host($0.name) }).first(where: \.isResponsive) else {
            return
        }
        if let error = await user.run(.remedy(.distributeCAs)) { throw error }
        let path = SimulatedHost.paths.intermediatesDirectory + "/client.crt"
        guard let serial = world.pemFiles.file(path, in: spare.storage)?.serials.first else { return }

        spare.powerOff()
        user.machine.file = try user.machine.file.withoutHost(spare.name).withGeneration(inventory.generation + 1)
        if let error = await user.run(.remedy(.apply)) { throw error }
        for host in voters where host.identity(onPort: 2379)?.revocations?.contains(serial) == false {
            world.violation("\(host.name) still trusts \(spare.name), which was deleted from the inventory")
        }
    }
}
