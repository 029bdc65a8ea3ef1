// Package scheduler assigns task runs to workers. It has no state of its own. The package explain below it
// reports why task runs wait.
//
// The leader calls [Decide] while it makes a log entry. Decide is a pure function of the replicated state, and adds its
// choices as commands to the entry. docs/reference/rules.md describes the results for users.
//
// Start reading at the type decider in decide.go, which explains a pass and the terms of this package.
//
//	decide.go, budget.go       the steps of a pass, the order of the queue, and the limits on its work
//	pinned.go                  task runs of pinned runs, and slots that parents lend to their children
//	call_turns.go              calls of classes, which are pinned, but wait for their turn like task runs without a pin
//	break_deadlock.go          slots for children whose sticky key is on a worker full of waiting parents
//	choose_worker.go           the choice among free workers, for a task run or a whole run; ranking.go speeds it up
//	choose_worker_for_key.go   the worker for a new sticky key
//	preferred_workers.go       the workers that a new key avoids, because its load would probably fail there
//	make_room.go               the worker that makes room for a new key, if all are full
//	plan_room.go               the keys that would have to leave one worker for that
//	drain.go                   children that only the draining worker of their parent can run
//	quick_expressions.go       expressions that are cheap to evaluate
package scheduler
