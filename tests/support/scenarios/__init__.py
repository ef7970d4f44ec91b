"""The scenarios and checkers with which raftfast tests itself.

| argument of `simulate.py` | scenario | its parts |
|---|---|---|
| `locks` | `callers` | `service`, `guarded_data`, `leased_writes`, `late_writes`, `job_callers`, `queue_model` |
| `expiry` | `expiry` | `service` |
| `changes` | `administrators` | `change_history` |
| `clients` | `client_runs` | `client_checks`, `client_readiness`, `restores` |
| `edits` | `edits` | `client_runs` |
| `overload` | `overload` | `service` |
| `majority` | `sound_majority` | `lasting_faults`, `service` |
| `transfers` | `transfer` | |
| any other, for every 20th seed | `partial_faults` | |
| any other, for another 20th seed | `busy_service` | `busy_loop` |
| any other, for every 5th seed | `short_faults` | `service` |

Services and administrators run their tasks on `loop`, an event loop in virtual time. `aimed_faults` has the
faults that services cause themselves.
"""
