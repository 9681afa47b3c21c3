# A copy in each of N data centres, 75 ms apart. Every write and every read begins in a data centre
# drawn for it, whose copy has the delays of LNKD-DISK; to and from the others it is farther.
w:
  - {share: 0.38, pareto: [1.05, 1.51]}
  - {share: 0.62, exponential: 0.183}
a:
  - {share: 0.9122, pareto: [0.235, 10]}
  - {share: 0.0878, exponential: 1.66}
remote_ms: 75
