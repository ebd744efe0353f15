// The writes of a Kubernetes cluster, and when they are due. Each node renews its lease every 10 s and updates its status every 250 s. Per
// 200 nodes, one pod is created each second, which causes five writes of the pod, its deletion, and four events.

import Primitives

struct ObjectWrite {
    enum Action { case put, delete, createIfMissing }

    var resource: KubernetesResource
    /// Determines the key, and the identifiers in the value.
    var identity: UInt64
    /// The index under which the object's revision is cached. Nil for an object that is written only once.
    var slot: Int?
    var action = Action.put
    /// The scheduled time, from which latency is measured.
    var due: UInt64 = 0
}

struct WorkloadModel {
    private static let writesPerPod = 6
    private static let secondsBetweenPodWrites = 2.0

    let nodes: Int
    let podsPerNode: Int
    /// Keeps the short-lived pods, extra pods and events of different runs apart. Resident objects have the same keys in every run.
    let runID: UInt64

    /// Writes per second.
    func rate(of resource: KubernetesResource) -> Double {
        switch resource {
        case .leases: Double(nodes) / 10
        case .nodes: Double(nodes) / 250
        case .pods: Double(nodes * Self.writesPerPod) / 200
        case .events: Double(nodes * 4) / 200
        }
    }

    var rate: Double { KubernetesResource.allCases.reduce(0) { $0 + rate(of: $1) } }
    var slots: Int { 2 * nodes + shortLivedPods }
    var initialObjects: Int { nodes * (2 + podsPerNode) + shortLivedPods }

    private var shortLivedPods: Int { max(1, Int(rate(of: .pods) * Self.secondsBetweenPodWrites)) }

    /// An object that exists before the load starts: each node with its lease and resident pods, and then the first short-lived pods.
    func initialObject(_ number: Int) -> ObjectWrite {
        let (node, part) = number.quotientAndRemainder(dividingBy: 2 + podsPerNode)
        if node >= nodes {
            var pod = write(number - nodes * (2 + podsPerNode), of: .pods)
            pod.action = .put
            return pod
        }
        if part < 2 { return write(node, of: part == 0 ? .nodes : .leases) }
        return ObjectWrite(resource: .pods, identity: Self.identity(node, series: UInt64(part)))
    }

    func extraPod(_ number: Int) -> ObjectWrite { ObjectWrite(resource: .pods, identity: Self.identity(number, series: ~runID)) }

    func write(_ number: Int, of resource: KubernetesResource) -> ObjectWrite {
        switch resource {
        case .leases, .nodes:
            let node = number % nodes
            return ObjectWrite(
                resource: resource, identity: Self.identity(node, series: UInt64(resource.rawValue)), slot: 2 * node + resource.rawValue)
        case .pods:
            // Neighboring pods are at different steps of their lives, so the mix of writes is the same at all times.
            let (round, pod) = number.quotientAndRemainder(dividingBy: shortLivedPods)
            let (generation, step) = (round + pod % Self.writesPerPod).quotientAndRemainder(dividingBy: Self.writesPerPod)
            return ObjectWrite(
                resource: .pods, identity: Self.identity(generation * shortLivedPods + pod, series: runID), slot: 2 * nodes + pod,
                action: step == Self.writesPerPod - 1 ? .delete : .put)
        case .events: return ObjectWrite(resource: .events, identity: Self.identity(number, series: runID &+ 1))
        }
    }

    private static func identity(_ number: Int, series: UInt64) -> UInt64 {
        var random = SeededRandom(seed: series)
        random = SeededRandom(seed: random.next() ^ UInt64(number))
        return random.next()
    }
}
