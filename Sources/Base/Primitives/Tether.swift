// What closures hold of an object that may be gone when they run. `weak` does the same, but an object that was ever referred to
// weakly pays for it with each retain and release for the rest of its life: ten times as much, several times a call.
//
// Invariant: the owner takes its tether in with `cut` in its `deinit`, and both are used on one thread. So `owner` never gives
// an object that is gone.

@safe package final class Tether<Owner: AnyObject> {
    private unowned(unsafe) var held: Owner?

    package init() {}

    package var owner: Owner? { unsafe held }

    package func tie(to owner: Owner) { unsafe held = owner }

    package func cut() { unsafe held = nil }
}
