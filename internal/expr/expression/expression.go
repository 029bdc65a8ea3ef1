// Package expression evaluates the CEL expressions of conditions, event filters, idempotency keys
// and webhooks. The same expression and values always have the same result, after the same number
// of steps.
//
// Expressions come from users, so the package limits their length and the work of each evaluation.
// No limit depends on the clock, so a busy node gets the same results as an idle one.
package expression

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"cel.dev/cel-go/cel"
	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/interpreter"
)

// Limits of expressions.
const (
	// MaxLength is the maximum length of an expression, in bytes.
	MaxLength = 4096
	// MaxLoops is the maximum number of loops in an expression. The type checker needs 14 ms for 16
	// loops that build on each other, but 8 s for 160.
	MaxLoops = 16
	// maxLists is the maximum number of list and map literals.
	maxLists = 64
	// maxComputedKeyMaps is the maximum number of maps with computed keys. The type of such a map contains
	// the types of its keys and of its values. If each map uses the one before, the size of the
	// type doubles each time, and the types of twelve maps can fill the memory of a node.
	maxComputedKeyMaps = 4
	// MaxText is the maximum length of the text in a result, in bytes. The text is stored in the
	// log and in the state of every node.
	MaxText = 1024
	// MaxSteps is the default limit for the steps of one evaluation. A step takes 50 to 200 ns.
	// This is about the time to read one value.
	MaxSteps = 1_000_000
	// When an expression is registered, it is evaluated once with empty values. trialSteps limits the steps of this
	// evaluation. Usual expressions need less than a hundred.
	trialSteps = 10_000
	// bytesPerStep is the number of bytes of JSON that are decoded in the time of one step.
	// stepsPerByte is the number of steps for each byte of an expression that is compiled.
	bytesPerStep = 2
	stepsPerByte = 50
	// maxPrograms is the number of compiled expressions that an evaluator caches.
	maxPrograms = 1000
)

// Fault is the reason why an evaluation has no result.
type Fault uint8

// Values of [Fault].
const (
	// FaultNone means that the evaluation has a result.
	FaultNone Fault = iota
	// FaultBroken means that the expression is invalid or fails for these values.
	FaultBroken
	// FaultCostly means that the evaluation would exceed its limit of steps.
	FaultCostly
)

// Result is the result of an evaluation.
type Result struct {
	// Holds is the result of a condition or filter.
	Holds bool
	// Key is the result of an expression with the scope [Keys] or [Webhooks].
	Key   string
	Fault Fault
	// Text describes the fault, in up to [MaxText] bytes.
	Text string
	// Steps is the number of steps that the evaluation took. It includes compiling the expression
	// and decoding the values, unless the evaluator has cached them.
	Steps int
	// SetupSteps is the part of Steps for compiling and decoding. It depends on the cache, so it must not decide whether a
	// request succeeds.
	SetupSteps int
}

// Event contains the values that an expression can read. For [Keys], the payload is the input of a
// run, and ID is the id of the run.
type Event struct {
	ID  string
	Key string
	// Payload and Metadata are JSON objects; an empty slice is an empty object. For [Webhooks],
	// Metadata contains the headers.
	Payload, Metadata []byte
	// Filter is the JSON object that is stored with an event filter. The filter's expression reads it as `payload`.
	Filter []byte
}

// Evaluator compiles and evaluates expressions with the same scope. It caches compiled expressions.
// It is not safe for use by multiple goroutines.
type Evaluator struct {
	scope    Scope
	env      *cel.Env
	programs map[string]cel.Program
	meter    meter
	output   cachedJSON
	payload  cachedJSON
	metadata cachedJSON
	filter   cachedJSON
	// lastField caches the result of readPlainField, because the sticky key and the key of a limit are often the same.
	lastField plainField
	// isStickyKey is true during [Evaluator.EvaluateStickyKey].
	isStickyKey bool
}

// NewFor returns an evaluator for a scope.
func NewFor(scope Scope) (*Evaluator, error) {
	env, err := environments[scope]()
	if err != nil {
		return nil, fmt.Errorf("create the CEL environment: %w", err)
	}
	return &Evaluator{scope: scope, env: env, programs: map[string]cel.Program{}}, nil
}

// Evaluators creates an evaluator for each scope when it is first needed. The zero value is ready
// for use.
type Evaluators [Webhooks + 1]*Evaluator

// For returns the evaluator for a scope.
func (x *Evaluators) For(scope Scope) (*Evaluator, error) {
	if x[scope] == nil {
		e, err := NewFor(scope)
		if err != nil {
			return nil, err
		}
		x[scope] = e
	}
	return x[scope], nil
}

// YieldTo sets a function that is called every 256 steps, and before an expression is compiled or a long value is
// decoded. The function can block to let other work use the processor. If it returns false, the evaluation ends with
// [FaultCostly]. If yield is nil, evaluations never pause.
func (e *Evaluator) YieldTo(yield func() bool) { e.meter.yield = yield }

// ErrUnsupported is the error for a valid expression that uses a function or a variable that Limpet
// does not support.
var ErrUnsupported = errors.New("uses something that is not supported")

// ErrSyntax is the error for a text that is not an expression.
var ErrSyntax = errors.New("not a valid CEL expression")

// ErrResult is the error for an expression whose result has the wrong type.
var ErrResult = errors.New("the result has the wrong type")

// resultError is an [ErrResult] with the actual and the required type.
type resultError struct{ got, want string }

func (e resultError) Error() string { return "the result is " + e.got + ", but must be " + e.want }

// Is makes errors.Is(err, ErrResult) true for this error.
func (resultError) Is(target error) bool { return target == ErrResult }

// Check returns an error if an expression is invalid, has a result of the wrong type, or needs too many steps even for
// empty values. Use it when an expression is registered.
func (e *Evaluator) Check(text string) error {
	if _, err := e.compile(text); err != nil {
		return err
	}
	if v := e.Evaluate(text, nil, nil, trialSteps); v.Fault == FaultCostly {
		return fmt.Errorf("needs more than %d steps even for an empty value; compare single fields, and do not build nested lists", trialSteps)
	}
	return nil
}

func (e *Evaluator) compile(text string) (cel.Program, error) {
	if p, ok := e.programs[text]; ok {
		return p, nil
	}
	if len(text) > MaxLength {
		return nil, fmt.Errorf("the expression has %d bytes, but the limit is %d bytes", len(text), MaxLength)
	}
	if !e.meter.yieldNow() {
		return nil, errTooCostly
	}
	e.meter.setupSteps += len(text) * stepsPerByte
	parsed, issues := e.env.Parse(text)
	if err := issues.Err(); err != nil {
		return nil, fmt.Errorf("%w: %s", ErrSyntax, Shorten(err.Error()))
	}
	loops, lists, keyed := countNodes(parsed)
	if loops > MaxLoops || lists > maxLists {
		return nil, fmt.Errorf("it has %d loops (all, exists, exists_one, filter, map) and %d lists or maps, but the limits are %d and %d",
			loops, lists, MaxLoops, maxLists)
	}
	if keyed > maxComputedKeyMaps {
		return nil, fmt.Errorf("it has %d maps with computed keys, but the limit is %d; use constant keys, or compare lists", keyed, maxComputedKeyMaps)
	}
	checked, issues := e.env.Check(parsed)
	if issues.Err() != nil && allowMixedNumbers(parsed.NativeRep()) {
		checked, issues = e.env.Check(parsed)
	}
	if err := issues.Err(); err != nil {
		return nil, fmt.Errorf("%w: %s", ErrUnsupported, Shorten(err.Error()))
	}
	if t := checked.OutputType(); t != e.scope.resultType() && t != cel.DynType {
		return nil, resultError{withArticle(t.String()), e.scope.resultText()}
	}
	if isNumber(checked.NativeRep(), checked.NativeRep().Expr()) {
		return nil, resultError{"a number", e.scope.resultText()}
	}
	if len(e.programs) >= maxPrograms {
		clear(e.programs)
	}
	e.meter.idsOfOperatorsOnJSON = findOperatorsOnJSON(checked.NativeRep())
	p, err := e.env.Program(checked, cel.CustomDecoratorV2(e.meter.decorate))
	if err != nil {
		return nil, fmt.Errorf("compile the expression: %w", err)
	}
	e.programs[text] = p
	return p, nil
}

// countNodes returns the number of loops, of lists and maps (each loop contains some), and of maps
// with computed keys.
func countNodes(a *cel.Ast) (loops, lists, keyed int) {
	ast.PostOrderVisit(a.NativeRep().Expr(), ast.NewExprVisitor(func(x ast.Expr) {
		switch x.Kind() { //nolint:exhaustive // the cost of other nodes follows from the length of the expression
		case ast.ComprehensionKind:
			loops++
		case ast.ListKind:
			lists++
		case ast.MapKind:
			lists++
			if slices.ContainsFunc(x.AsMap().Entries(), func(e ast.EntryExpr) bool { return e.AsMapEntry().Key().Kind() != ast.LiteralKind }) {
				keyed++
			}
		}
	}))
	return loops, lists, keyed
}

// Evaluate evaluates an expression in up to the given number of steps. Steps are counted before the work that they
// stand for. The parameter output is the value of the variable `output`, as a JSON object; an empty slice is an empty
// object. The event can be nil.
func (e *Evaluator) Evaluate(text string, output []byte, event *Event, steps int) Result {
	e.meter.stepsLeft, e.meter.setupSteps = steps, 0
	if event == nil {
		event = &Event{}
	}
	got, err := e.eval(text, output, event)
	v := Result{Steps: e.meter.setupSteps + steps - max(0, e.meter.stepsLeft), SetupSteps: e.meter.setupSteps}
	var cancelled interpreter.EvalCancelledError
	switch {
	case err == nil:
		holds, _ := got.(types.Bool)
		key, _ := got.(types.String)
		v.Holds, v.Key = bool(holds), string(key)
	case errors.As(err, &cancelled):
		v.Fault, v.Text = FaultCostly, fmt.Sprintf("it needs more than %d steps for these values", steps)
	default:
		v.Fault, v.Text = FaultBroken, Shorten(err.Error())
	}
	return v
}

// EvaluateStickyKey is like [Evaluator.Evaluate] for the scope [Keys], but also accepts a whole number from the event as
// the result. The key is then its decimal digits.
func (e *Evaluator) EvaluateStickyKey(text string, event *Event, steps int) Result {
	e.isStickyKey = true
	defer func() { e.isStickyKey = false }()
	return e.Evaluate(text, nil, event, steps)
}

// toStickyKey returns a string unchanged, and the digits of a whole number. Other values are errors.
func toStickyKey(v ref.Val) (ref.Val, error) {
	switch x := v.(type) {
	case types.String:
		return x, nil
	case types.Int, types.Uint:
		return x.ConvertToType(types.StringType), nil
	case largeInteger:
		return types.String(x.digits), nil
	case types.Double:
		if whole := int64(x); x >= -maxExact && x <= maxExact && types.Double(whole) == x {
			return toStickyKey(types.Int(whole))
		}
		return nil, fmt.Errorf("the result is %v, which is not exactly a whole number", float64(x))
	case types.Null:
		return nil, errors.New("the result is null")
	}
	return nil, errors.New("the result is " + withArticle(v.Type().TypeName()))
}

// EvaluateYielding is like [Evaluator.Evaluate], but calls yield as described for [Evaluator.YieldTo]. If yield returns an
// error, the evaluation has no result, and EvaluateYielding returns this error. It says nothing about the expression or
// its values.
func (e *Evaluator) EvaluateYielding(yield func() error, text string, event *Event, steps int) (Result, error) {
	var stopped error
	e.YieldTo(func() bool {
		if stopped == nil {
			stopped = yield()
		}
		return stopped == nil
	})
	defer e.YieldTo(nil)
	if got := e.Evaluate(text, nil, event, steps); stopped == nil {
		return got, nil
	}
	return Result{}, stopped
}

func (e *Evaluator) eval(text string, output []byte, event *Event) (ref.Val, error) {
	p, err := e.compile(text)
	if err != nil {
		return nil, err
	}
	if len(output) == 0 {
		if value, steps, ok := e.readPlainField(text, event); ok {
			e.payload, e.metadata = cachedJSON{}, cachedJSON{} // EarlierKey must not read the values of another event
			if !e.meter.trySpend(steps) {
				return nil, errTooCostly
			}
			return types.String(value), nil
		}
	}
	var values [4]any
	for i, doc := range []struct {
		cache *cachedJSON
		raw   []byte
	}{{&e.output, output}, {&e.payload, event.Payload}, {&e.metadata, event.Metadata}, {&e.filter, event.Filter}} {
		if values[i], err = doc.cache.read(doc.raw, &e.meter); err != nil {
			return nil, err
		}
	}
	return e.run(p, values[0], values[1], values[2], values[3], event)
}

// variables contains the values that an expression can read. A map would cost more than a usual evaluation.
type variables struct {
	output, input, payload, metadata any
	id, eventKey                     string
}

// ResolveName implements [interpreter.Activation].
func (v *variables) ResolveName(name string) (any, bool) {
	switch name {
	case "output":
		return v.output, true
	case "input":
		return v.input, true
	case "payload":
		return v.payload, true
	case metadataVariable, "headers":
		return v.metadata, true
	case "event_key":
		return v.eventKey, true
	case "event_id", "workflow_run_id":
		return v.id, true
	}
	return nil, false
}

// Parent implements [interpreter.Activation].
func (*variables) Parent() interpreter.Activation { return nil }

func (e *Evaluator) run(p cel.Program, output, payload, meta, filter any, event *Event) (ref.Val, error) {
	vars := &variables{output: output, input: payload, payload: payload, metadata: meta, id: event.ID, eventKey: event.Key}
	if e.scope == Filters {
		vars.payload = filter
	}
	got, _, err := p.Eval(vars)
	if err != nil {
		return nil, fmt.Errorf("evaluate: %w", err)
	}
	if e.isStickyKey {
		return toStickyKey(got)
	}
	if name := got.Type().TypeName(); name != e.scope.resultType().TypeName() {
		return nil, fmt.Errorf("the result is %s, but must be %s", withArticle(name), e.scope.resultText())
	}
	return got, nil
}

func withArticle(name string) string {
	if name == "int" {
		return "an int"
	}
	return "a " + name
}

// cachedJSON caches the decoded value of a JSON text, because the conditions of a task usually read
// the same text.
type cachedJSON struct {
	raw   []byte
	value any
	// changesEarlierKey is true if the text contains a number that release 0.0.2 wrote differently in the result of an
	// expression with the scope [Keys] or [Webhooks].
	changesEarlierKey bool
}

// lastValue returns the decoded value of a JSON text. The text must be the one that was passed to the last call of
// read.
func (d *cachedJSON) lastValue(raw []byte) any {
	if len(raw) == 0 {
		return map[string]any{}
	}
	return d.value
}

// read decodes a JSON text, unless it is the same slice as in the last call.
func (d *cachedJSON) read(raw []byte, m *meter) (any, error) {
	if len(raw) == 0 {
		return map[string]any(nil), nil // an empty object that needs no allocation
	}
	if isSameSlice(d.raw, raw) {
		return d.value, nil
	}
	if len(raw) >= stepsPerYield*bytesPerStep && !m.yieldNow() {
		return nil, errTooCostly
	}
	m.setupSteps += len(raw) / bytesPerStep
	var v any
	in := json.NewDecoder(bytes.NewReader(raw))
	in.UseNumber()
	err := in.Decode(&v)
	if err == nil {
		_, err = in.Token()
	}
	if !errors.Is(err, io.EOF) { // another value follows, or the text is invalid
		return nil, errors.New("the input of the expression is not valid JSON")
	}
	v, differs, err := toCELNumbers(v)
	if err != nil {
		return nil, err
	}
	d.raw, d.value, d.changesEarlierKey = raw, v, differs
	return v, nil
}

// Shorten cuts a text to [MaxText] bytes, but not inside of a character. It replaces invalid UTF-8.
func Shorten(text string) string {
	if len(text) <= MaxText {
		return strings.ToValidUTF8(text, "?")
	}
	const more = "..."
	cut := MaxText - len(more)
	for cut > 0 && !utf8.RuneStart(text[cut]) {
		cut--
	}
	return strings.ToValidUTF8(text[:cut], "?") + more
}

// Reason returns the first line of an error from [Evaluator.Check]. The other lines show the
// position in the expression.
func Reason(err error) string {
	text, _, _ := strings.Cut(err.Error(), "\n")
	return text
}
