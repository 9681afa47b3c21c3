"""An absence counts only after a whole audit."""

from dynamo.repair.gc.absences import ABSENCES_MAX, Absences


def test_an_audit_confirms_a_bounded_number_of_earlier_absences():
    absences, confirmed = Absences(), []
    for step in (absences.pass_audit, absences.begin_audit, absences.pass_audit, absences.forget):
        confirmed.append(sum(absences.confirm(0, each) for each in range(ABSENCES_MAX + 1)))
        step(0)
    assert confirmed == [0, 0, 0, ABSENCES_MAX]
    assert not absences.confirm(0, 0)
