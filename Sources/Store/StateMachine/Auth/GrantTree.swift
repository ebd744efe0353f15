// Decides whether a user may name an inverted range, such as ["b", "a"), exactly as etcd does.
//
// Such a range contains no key, but a refusal fails the whole transaction, so all members must agree on it. etcd keeps the grants in a
// red-black tree and searches it as if the range were regular. The range is permitted if that search comes to a grant that contains its
// first key, which depends on the shape of the tree. So this is the textbook tree (Cormen et al., chapter 13), filled in etcd's order.

import Primitives

struct GrantTree: Sendable {
    private enum Side {
        case left, right

        var opposite: Side { self == .left ? .right : .left }
    }

    private struct Node {
        let grant: KeyInterval
        var parent: Int?
        var left: Int?
        var right: Int?
        var isRed = true

        subscript(side: Side) -> Int? {
            get { side == .left ? left : right }
            set { if side == .left { left = newValue } else { right = newValue } }
        }
    }

    private var nodes: [Node] = []
    private var root: Int?

    /// `ordersByEnd`: see `ClusterVersion.ordersGrantsByEnd`.
    init(_ grants: [KeyInterval], ordersByEnd: Bool) {
        for grant in grants { insert(grant, ordersByEnd: ordersByEnd) }
    }

    func permits(inverted key: RawSpan, rangeEnd: RawSpan) -> Bool { search(root, key, rangeEnd) }

    private func search(_ position: Int?, _ key: RawSpan, _ rangeEnd: RawSpan) -> Bool {
        guard let position else { return false }
        let node = nodes[position]
        let start = node.grant.start
        if key.compare(start.rawSpan) < 0 { return search(node.left, key, rangeEnd) }
        guard let end = node.grant.end, key.compare(end.rawSpan) >= 0 else { return true }
        // A grant that lies between the two ends of the range hides everything below it.
        guard start.rawSpan.compare(rangeEnd) < 0 else { return false }
        return search(node.left, key, rangeEnd) || search(node.right, key, rangeEnd)
    }

    private mutating func insert(_ grant: KeyInterval, ordersByEnd: Bool) {
        var place: (parent: Int, side: Side)?
        var next = root
        while let position = next {
            let side: Side = Self.isBefore(grant, nodes[position].grant, ordersByEnd: ordersByEnd) ? .left : .right
            place = (position, side)
            next = nodes[position][side]
        }
        let added = nodes.count
        nodes.append(Node(grant: grant, parent: place?.parent))
        if let place { nodes[place.parent][place.side] = added } else { root = added }
        rebalance(from: added)
    }

    private static func isBefore(_ first: KeyInterval, _ second: KeyInterval, ordersByEnd: Bool) -> Bool {
        guard first.start == second.start else { return precedes(first.start, second.start) }
        guard ordersByEnd, let end = first.end else { return false }
        return second.end.map { precedes(end, $0) } ?? true
    }

    private mutating func rebalance(from added: Int) {
        var node = added
        while var parent = nodes[node].parent, nodes[parent].isRed, let grandparent = nodes[parent].parent {
            let side = side(of: parent, below: grandparent)
            nodes[grandparent].isRed = true
            if let uncle = nodes[grandparent][side.opposite], nodes[uncle].isRed {
                nodes[parent].isRed = false
                nodes[uncle].isRed = false
                node = grandparent
                continue
            }
            if self.side(of: node, below: parent) != side {
                raise(node, above: parent)
                parent = node
            }
            nodes[parent].isRed = false
            raise(parent, above: grandparent)
            break
        }
        if let root { nodes[root].isRed = false }
    }

    /// Rotates the tree so that `child` takes the place of its parent.
    private mutating func raise(_ child: Int, above parent: Int) {
        let side = side(of: child, below: parent)
        let inner = nodes[child][side.opposite]
        nodes[parent][side] = inner
        if let inner { nodes[inner].parent = parent }

        let above = nodes[parent].parent
        if let above {
            let place = self.side(of: parent, below: above)
            nodes[above][place] = child
        } else {
            root = child
        }
        nodes[child].parent = above
        nodes[child][side.opposite] = parent
        nodes[parent].parent = child
    }

    private func side(of child: Int, below parent: Int) -> Side { nodes[parent].left == child ? .left : .right }
}
