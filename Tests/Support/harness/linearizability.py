"""Checks that a history of operations on one register is linearizable: they could have happened one after the other, each at some
moment between its call and its return. This is the algorithm of Wing and Gong; positions already tried are remembered (Lowe).

An operation is (call time, return time or None, kind, argument, result). Kinds: "write" (argument: the value), "read"
(result: the value), "swap" (argument: (old, new); result: True or False). A return time of None means that the outcome is
unknown: the operation may have happened at any time after its call, or never.
"""


def step(value, kind, argument, result, known):
    """Applies an operation to a register that holds `value`. Returns whether the recorded result is possible, and the new value."""
    if kind == "write":
        return True, argument
    if kind == "read":
        return value == result, value
    old, new = argument
    if known and result != (value == old):
        return False, value
    return True, new if value == old else value


def check(operations, initial=None):
    """Returns None if the history is linearizable. Otherwise returns the register's value and the pending operations at the point where
    every order failed.

    An operation with an unknown outcome stays pending forever and doubles the search space. Most of them wrote a value that was never
    observed, so the search first assumes that they never happened. If that fails, it adds them back, starting with those called last
    before the point of failure.
    """
    # A read without a response constrains nothing.
    operations = [o for o in operations if not (o[1] is None and o[2] == "read")]
    seen = {o[4] for o in operations if o[2] == "read"} | {o[3][0] for o in operations if o[2] == "swap" and (o[4] or o[1] is None)}
    unobserved = [o for o in operations if o[1] is None and (o[3] if o[2] == "write" else o[3][1]) not in seen]
    kept = [o for o in operations if o not in unobserved] if unobserved else operations
    unobserved.sort(key=lambda o: o[0])
    while True:
        problem = search(kept, initial)
        if problem is None:
            return None
        *stuck, moment = problem
        before = [o for o in unobserved if o[0] <= moment]
        if not before:
            return tuple(stuck)
        for operation in before[-2:]:
            unobserved.remove(operation)
            kept = kept + [operation]


def search(operations, initial):
    """Returns None if a valid order exists. Otherwise returns the value, pending operations and time of the furthest dead end."""
    moments = []
    for index, (call, end, *_) in enumerate(operations):
        moments.append((call, 0, index))
        if end is not None:
            moments.append((end, 1, index))
    moments.sort()
    # A linked list of calls and returns; node 0 is its head, the last one its end.
    count = len(moments)
    following, previous = list(range(1, count + 2)) + [None], [None] + list(range(0, count + 1))
    return_of = {}
    for position_in_list, (_, is_return, index) in enumerate(moments, 1):
        if is_return:
            return_of[index] = position_in_list

    def unlink(node):
        following[previous[node]], previous[following[node]] = following[node], previous[node]

    def relink(node):
        following[previous[node]] = previous[following[node]] = node

    value, done, unreturned = initial, 0, len(return_of)
    tried, taken = set(), []
    farthest, stuck = -1, None
    at, end = following[0], count + 1
    while unreturned:
        is_return = 1 if at == end else moments[at - 1][1]
        if not is_return:
            index = moments[at - 1][2]
            _, finish, kind, argument, result = operations[index]
            is_possible, after = step(value, kind, argument, result, finish is not None)
            position = (done | 1 << index, after)
            if is_possible and position not in tried:
                tried.add(position)
                taken.append((at, value))
                value, done = after, position[0]
                unlink(at)
                if index in return_of:
                    unlink(return_of[index])
                    unreturned -= 1
                at = following[0]
            else:
                at = following[at]
            continue
        # An operation must take effect before this return, but none is possible: backtrack.
        if at != end and at > farthest:
            farthest = at
            moment = moments[at - 1][0]
            stuck = [o for i, o in enumerate(operations) if o[0] <= moment and not done >> i & 1 and (o[1] is None or o[1] >= moment)]
            stuck = (value, stuck, moment)
        if not taken:
            return stuck
        at, value = taken.pop()
        index = moments[at - 1][2]
        done &= ~(1 << index)
        if index in return_of:
            relink(return_of[index])
            unreturned += 1
        relink(at)
        at = following[at]
    return None
