package expression

import (
	"crypto/sha256"
	"encoding/hex"
	"sync"

	"cel.dev/cel-go/cel"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/ext"
)

// Scope is the purpose of an expression. It decides which variables the expression can use, and the
// type of its result.
type Scope uint8

const (
	// Conditions can use `output`, the output of a parent task, or the variables of an event:
	// `input` or `payload`, `additional_metadata` and `event_key`. The result is true or false.
	Conditions Scope = iota
	// Filters can use the variables of an event: `input`, `additional_metadata`, `event_key` and `event_id`. `payload`
	// is the JSON object that is stored with the filter. The result is true or false.
	Filters
	// Keys can use the `input` and `additional_metadata` of a run, and its id as `workflow_run_id`. The
	// result is a string.
	Keys
	// Webhooks can use the body of an HTTP request as `input`, and `headers` with names in lower
	// case. The result is a string.
	Webhooks
)

// resultType returns the type that the result of an expression must have.
func (s Scope) resultType() *cel.Type {
	if s == Keys || s == Webhooks {
		return cel.StringType
	}
	return cel.BoolType
}

// resultText describes the type that the result of an expression must have.
func (s Scope) resultText() string {
	if s.resultType() == cel.StringType {
		return "a string: convert it with string(...)"
	}
	return "true or false"
}

// environments contains the variables and functions for each scope. Each environment is created
// when it is first used.
var environments = [...]func() (*cel.Env, error){ //nolint:gochecknoglobals // created once, never changed
	Conditions: newEnvironment(metadataVariable, cel.Variable("output", cel.DynType), cel.Variable("payload", cel.DynType), cel.Variable("event_key", cel.StringType)),
	Filters:    newEnvironment(metadataVariable, cel.Variable("payload", cel.DynType), cel.Variable("event_key", cel.StringType), cel.Variable("event_id", cel.StringType), checksumFunction()),
	Keys:       newEnvironment(metadataVariable, cel.Variable("workflow_run_id", cel.StringType), checksumFunction()),
	Webhooks:   newEnvironment("headers", checksumFunction()),
}

// metadataVariable is the name of the variable with the metadata of a run or an event.
const metadataVariable = "additional_metadata"

// newEnvironment returns a function that creates an environment with the variable `input`, a second
// JSON variable and further options.
func newEnvironment(variable string, more ...cel.EnvOption) func() (*cel.Env, error) {
	return sync.OnceValues(func() (*cel.Env, error) {
		return cel.NewEnv(append(append(more, mixedArithmetic()...), cel.Variable("input", cel.DynType), cel.Variable(variable, cel.DynType),
			ext.Strings(ext.StringsVersion(0)))...) // later versions have functions with unlimited results
	})
}

// checksumFunction adds the function checksum, which returns the SHA-256 hash of a string in hexadecimal
// digits. It makes short keys from long texts.
func checksumFunction() cel.EnvOption {
	return cel.Function("checksum", cel.Overload("checksum_string", []*cel.Type{cel.StringType}, cel.StringType, cel.UnaryBinding(func(v ref.Val) ref.Val {
		text, ok := v.(types.String)
		if !ok {
			return types.MaybeNoSuchOverloadErr(v)
		}
		sum := sha256.Sum256([]byte(text))
		return types.String(hex.EncodeToString(sum[:]))
	})))
}
