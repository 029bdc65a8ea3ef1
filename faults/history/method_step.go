package history

// Events about the steps of methods, as the user's code sees them. Call is the ID of the call, which all tries of a timer
// share, and Task identifies the step within the call. Mode is AtMostOnceStep or empty.
const (
	// MethodStepCalled records that Attempt of TaskRun is about to take a step.
	MethodStepCalled Kind = "worker.method-step-called"
	// StepFunctionBegan and StepFunctionEnded enclose the function of a step. In StepFunctionEnded, Output is the result or
	// the error. No other execution of a function has the same Output. In StepFunctionBegan, Detail is the step's ID,
	// or empty if the worker has none.
	StepFunctionBegan Kind = "worker.step-function-began"
	StepFunctionEnded Kind = "worker.step-function-ended"
	// StepYielded records that the method has got the first item of a yielding step, whose function goes on. In the other events of
	// such a step, Output consists of all items.
	StepYielded Kind = "worker.step-yielded"
	// MethodStepReturned records that the method has received an outcome. Status is Completed, Failed or StepInterrupted,
	// and Output is empty for StepInterrupted.
	MethodStepReturned Kind = "worker.method-step-returned"
	// MethodStepStopped records that the attempt has ended at a step, which has returned no outcome. Detail is the reason.
	MethodStepStopped Kind = "worker.method-step-stopped"
	// CancelledDuringSteps records that the worker has cancelled an attempt that is taking steps. The attempt can go on,
	// because the function of a step may ignore its cancellation.
	CancelledDuringSteps Kind = "worker.cancelled-during-steps"
)

// InnerStepSeparator follows each outer step in the Task of an inner step.
const InnerStepSeparator = "/"

// AtMostOnceStep is the Mode of the events about a step whose function may begin only once.
const AtMostOnceStep = "at-most-once step"

// StepInterrupted is the Status of an at-most-once step that has a start and no outcome.
const StepInterrupted = "INTERRUPTED"
