// Package limits decides when a task run may get a worker under concurrency limits, rate limits and batching. It is a
// part of the replicated state machine, so it must be as deterministic as package fsm.
//
// fsm/transition.go calls the [Limiter] at each step in the life of a task run, and the limiter calls back through [Host].
// The records are in package limitstate and their indexes in package state, because snapshots contain the records.
//
// # Words
//
//   - A key is one limit together with the value of its expression, for example "3 runs per customer" for customer 7.
//   - A place is the right to run under a concurrency limit. A limit with max_runs 3 has three places for each key.
//   - A unit is the share of a rate limit that an attempt uses up, for example one call of a service.
//   - A claim is the request for places and units. A run has one claim for all limits of its workflow, and a task run
//     has one for all limits of its task. A task run can get a worker when neither claim holds it back.
//
// # The stages of a claim
//
//	NeedsKeys
//	    | the expressions are evaluated
//	    v
//	  Idle ------ queued, and a key is full ------> Waiting
//	  ^  |                                           |   ^
//	  |  |                          a place is free  |   |  other claims took the places
//	  |  |                                           v   |
//	  |  +------- queued, and all keys have room -> Admitted
//	  |                                              |
//	  |                                              |  assigned to a worker
//	  |                                              v
//	  +---------- waits for a retry --------------- Holding
//
// The task runs of a waiting claim have WaitsForLimit set, and the scheduler ignores them. An admitted claim has no place
// yet: its task runs may be assigned, and the assignment takes all places and units in one step. So a waiting claim
// holds nothing that others need, two runs never wait for each other, and a task run without a suitable worker doesn't
// block the others. A claim is deleted when its run or task run ends.
//
// The diagram omits three cases:
//
//   - A run that is alone at its sticky key has no stored claim at the limit of this key; see implied.go.
//   - Limits that cancel runs give their places without waiting for a worker, because they compare the next run with
//     the holders. A claim keeps these places between attempts.
//   - If a run is pinned HARD to a worker that accepts no tasks, its claim has the stage WorkerAway. It stays out of
//     the queue until the worker returns, so that it doesn't block other runs.
//
// # When package fsm calls the limiter
//
//	a run is created or replayed       ImpliesClaim, RunCreated, RunReplayed
//	it joins other runs of its key     KeyJoined
//	the leader has evaluated a key     KeyEvaluated
//	a task run is queued               RequestPlaces, then TaskQueued
//	it is assigned to a worker         TakePlaces; for batches also FillBatch and AssignedBatchMember
//	it needs another attempt           TaskRetried, TaskEvicted, TurnYielded
//	its workflow is paused             TaskPaused, RunPaused
//	its key loses its worker           RunUnpinned
//	it ends                            TaskEnded, RunEnded
//	a timer fires                      BatchTimerFired, RateTimerFired
//	a command or timer is finished     HandleNextChange, StartNextRun
//	a user asks why a task run waits   WaitReason
//
// Freeing a place doesn't admit the next claim at once. The state notes the key, and [Limiter.HandleNextChange] admits
// claims at the end of the command.
//
// Start reading in limiter.go. keys.go creates claims, concurrency.go moves them through their stages and applies the
// strategies of concurrency limits, ratelimit.go counts units, batch.go forms batches, and reason.go explains waits.
package limits
