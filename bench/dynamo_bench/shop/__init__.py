"""A whole shop of real processes: bought out while they are killed, and measured by the clock.

opened   `dynamo-shop up` in a directory of its own; kills what it is told to
calls    what a customer's program does when an answer is missing: the same request again

chaos ─┬─ buyers     more customers than goods, each buying until all is sold
       ├─ killing    who is killed when, by the seed
       └─ checks     what orders, stock, payments, purchases and mails say together
pace  ─── shoppers   actions by the clock, whatever becomes of those before
"""
