// Tells the hosts how an operation is getting on. Nobody waits for their answers: news that is lost is followed by other news.

import Linux
import Planner
import Protobuf

package struct HostNews: FleetPart {
    package let fleet: Fleet

    /// Gates are judged before there is an operation; they are told as soon as there is one.
    func tell(_ change: (inout OperationNews) -> Void) {
        guard let (news, held) = fleet.desk.change(change) else { return }
        let (fleet, question) = (fleet, Ordered(news, header: held.header(cluster, OperationNews.name)))
        for host in held.hosts {
            Task {
                let _: OrderAnswer? = try? await fleet.agents.call(
                    host, Ordered<OperationNews>.method, question, seconds: 2, isStep: false)
            }
        }
    }

    func begin(_ held: Held) {
        fleet.desk.turn(to: held)
        tell { $0.operation = held.operation.id }
    }

    func end() { fleet.desk.turn(to: nil) }
}

/// What was told last, and of which operation.
final class NewsDesk: Sendable {
    private struct State: Sendable {
        var news = OperationNews()
        var held: Fleet.Held?
    }

    private let state = Mutex(State())

    func turn(to held: Fleet.Held?) {
        state.withLock { state in
            state.held = held
            if held == nil { state.news = OperationNews() }
        }
    }

    /// Nil when nobody is to be told.
    func change(_ body: (inout OperationNews) -> Void) -> (news: OperationNews, held: Fleet.Held)? {
        state.withLock { state in
            let before = state.news
            body(&state.news)
            guard let held = state.held, state.news != before else { return nil }
            // Whoever resumes the operation on another machine goes on from here.
            state.news.number = max(state.news.number + 1, Int64(Clock.wall() / 1_000_000))
            return (state.news, held)
        }
    }
}
