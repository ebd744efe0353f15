// A manually cleared weak reference, for closures that may run after their owner is gone. `weak` would do the same, but once an object has
// a weak reference, each retain and release of it costs ten times as much, several times per request.
//
// Invariant: the owner calls `clear` in its `deinit`, and the owner and this box are used on one thread. So `owner` never returns a
// deallocated object.

@safe package final class UnsafeWeakBox<Owner: AnyObject> {
    // Unowned: the owner clears it in its `deinit`.
    private unowned(unsafe) var held: Owner?

    package init() {}

    package var owner: Owner? { unsafe held }

    package func set(to owner: Owner) { unsafe held = owner }

    package func clear() { unsafe held = nil }
}
