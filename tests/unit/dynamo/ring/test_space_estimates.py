"""The space that a change needs, with and without the tables' sizes."""

from collections import Counter

from dynamo.ring.space import Disk, TableMove, estimate_space, is_relieved

GIB = 1 << 30
STAYS = TableMove(Counter(n1=8, n2=8), Counter(), Counter())
SPREADS = STAYS._replace(takes=Counter(n1=8, n2=8))
DISKS = {"n1": Disk(32 * GIB, 8 * GIB), "n2": Disk(32 * GIB, 968 * GIB)}


def test_headroom_is_a_tenth_of_the_capacity_up_to_ten_gib() -> None:
    assert [disk.copy_room_bytes for disk in DISKS.values()] == [4 * GIB, 958 * GIB]


def test_an_uncounted_table_may_hold_nothing_or_all_the_rest() -> None:
    moves = {"altered": SPREADS, "other": STAYS}
    space = estimate_space(moves, DISKS, {})["n1"]
    assert (space.takes_bytes_least, space.takes_bytes) == (0, 32 * GIB)
    space = estimate_space(moves, DISKS, {"other": 3 * GIB})["n1"]
    assert (space.takes_bytes_least, space.takes_bytes) == (8 * GIB, 8 * GIB)


def test_counts_are_scaled_to_the_stored_bytes_even_if_a_member_is_down() -> None:
    moves, counted = {"altered": SPREADS, "other": STAYS}, {"altered": 2 * GIB, "other": 6 * GIB}
    spaces = estimate_space(moves, {"n1": DISKS["n1"]}, counted)
    assert [space.takes_bytes for space in spaces.values()] == [8 * GIB, 8 * GIB]
    assert [space.lacks_room(8 * GIB) for space in spaces.values()] == [True, False]


def test_workers_share_their_free_space() -> None:
    both = Counter({"n1": 8, "n1+1": 8})
    disks = dict.fromkeys(both, Disk(6 * GIB, 10 * GIB))
    (space,) = estimate_space({"only": TableMove(both, both, Counter())}, disks, {}).values()
    assert (space.disk, space.takes_bytes) == (Disk(12 * GIB, 10 * GIB), 12 * GIB)


def test_a_node_that_gives_more_than_it_takes_needs_no_headroom() -> None:
    move = STAYS._replace(takes=Counter(n1=1, n2=2), gives=Counter(n1=2, n2=2))
    assert [is_relieved(node, [move]) for node in ("n1", "n2", "n3")] == [True, False, True]


def test_only_the_replacement_of_a_dead_member_may_use_its_headroom() -> None:
    moves = {"only": STAYS._replace(takes=Counter(n3=8), gives=Counter(n2=8))}
    disks = {"n1": Disk(39 * GIB, GIB), "n3": Disk(0, 40 * GIB)}
    space = estimate_space(moves, disks, {})["n3"]
    assert [space.lacks_room(size * GIB) for size in (39, 41)] == [False, True]
    assert estimate_space(moves, {**disks, "n2": disks["n1"]}, {})["n3"].lacks_room(39 * GIB)
    disks["n3"] = Disk(0, 40 * GIB, reserve_bytes=4 * GIB)
    space = estimate_space(moves, disks, {})["n3"]
    assert [space.lacks_room(size * GIB) for size in (41, 42)] == [False, True]
