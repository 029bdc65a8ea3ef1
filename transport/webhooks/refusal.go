package webhooks

// Reason is the reason why a call to a webhook was refused. It is used in the log and as a label of a metric.
type Reason string

const (
	// TooMany means that the webhook gets more calls than its rate limit allows, or that the node is too busy for the call.
	TooMany Reason = "too_many"
	// Unknown means that this node has found no such webhook.
	Unknown Reason = "unknown"
	// TooLarge means that the body is too large.
	TooLarge Reason = "too_large"
	// MissingProof means that the password, key or signature is missing.
	MissingProof Reason = "proof_missing"
	// MalformedProof means that the signature or its time can't be parsed.
	MalformedProof Reason = "proof_malformed"
	// WrongProof means that the password, key or signature doesn't match.
	WrongProof Reason = "proof_wrong"
	// TooOld means that the call was signed too long ago.
	TooOld Reason = "too_old"
	// TooNew means that the call was signed in the future, by a clock that is ahead.
	TooNew Reason = "too_new"
	// UndecryptableSecret means that this node can't decrypt the webhook's secret.
	UndecryptableSecret Reason = "sealed"
	// InvalidBody means that the body has the wrong format.
	InvalidBody Reason = "body"
	// NoEvent means that the webhook's expressions return no valid key or scope for the call.
	NoEvent Reason = "no_event"
	// EventRefused means that this node could not push the event to the cluster.
	EventRefused Reason = "not_taken"
)

// Reasons returns all reasons.
func Reasons() []Reason {
	return []Reason{TooMany, Unknown, TooLarge, MissingProof, MalformedProof, WrongProof, TooOld, TooNew, UndecryptableSecret, InvalidBody, NoEvent, EventRefused}
}

// Refusal describes why a call results in no event.
type Refusal struct {
	Reason Reason
	// Err describes what is wrong with the call, and is sent to the caller. If it is nil, the caller must not get any
	// details, because it has not proved that it knows the secret.
	Err error
}

func newRefusal(why Reason) *Refusal { return &Refusal{Reason: why} }

func newRefusalWithError(why Reason, fault error) *Refusal { return &Refusal{why, fault} }
