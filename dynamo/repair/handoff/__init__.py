"""Moves data to its owners.

hints, delivery        hinted handoff (Dynamo paper, section 4.6): stores and delivers hints
receiver               the owner's side of a delivery
leaver                 a leaving node gives its undelivered hints to members that stay
copy_plan, transfers   a new owner copies the partitions that it gains in a ring change
former_owner           a former owner hands off its records, and then deletes them
"""
