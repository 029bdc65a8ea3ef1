package expression

import (
	"errors"
	"regexp/syntax"
	"strings"
	"sync"

	"cel.dev/cel-go/common/functions"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
	"cel.dev/cel-go/interpreter"
)

// CEL's own cost limit is checked after each call, and counts a list of lists as a single value.
// But an expression of 100 bytes can create a value with 2^60 parts: each step that doubles the
// value is cheap, because both halves are the same list. So the meter counts the values that a call
// reads before the call, and all parts of each new value. A value can't have more parts than the
// steps that were counted and the parts of the JSON.

// textBytesPerStep is the number of bytes of text that are read in the time of one step.
const textBytesPerStep = 32

var errTooCostly = interpreter.EvalCancelledError{Cause: interpreter.CostLimitExceeded, Message: "too costly"}

// functionBindings contains the implementations of all functions by name.
var functionBindings = sync.OnceValues(func() (map[string]*functions.Overload, error) { //nolint:gochecknoglobals // created once, never changed
	env, err := environments[Keys]() // this environment has the functions of all other environments
	if err != nil {
		return nil, err
	}
	out := map[string]*functions.Overload{}
	for name, f := range env.Functions() {
		all, err := f.Bindings()
		if err != nil {
			return nil, err
		}
		for _, b := range all {
			if b.Operator == name {
				out[name] = b
			}
		}
	}
	return out, nil
})

// stepsPerYield is the number of steps between two calls of yield. Most evaluations need fewer steps.
const stepsPerYield = 256

// meter counts the steps of the current evaluation, and ends it at the limit.
type meter struct {
	stepsLeft  int
	setupSteps int         // steps for compiling and decoding
	sinceYield int         // steps since the last call of yield
	yield      func() bool // can be nil
	// idsOfOperatorsOnJSON is the result of [findOperatorsOnJSON] for the expression that is being compiled.
	idsOfOperatorsOnJSON map[int64]bool
}

// yieldNow calls yield. It returns false if the evaluation must end.
func (m *meter) yieldNow() bool {
	m.sinceYield = 0
	return m.yield == nil || m.yield()
}

// spend counts steps. It ends the evaluation with a panic if the limit is exceeded or yield returns
// false.
func (m *meter) spend(steps int) {
	if !m.trySpend(steps) {
		panic(errTooCostly) // the CEL library returns the panic as the error of the evaluation
	}
}

// trySpend is like spend, but returns false if the evaluation must end.
func (m *meter) trySpend(steps int) bool {
	m.stepsLeft -= steps
	m.sinceYield += steps
	return m.stepsLeft >= 0 && (m.sinceYield < stepsPerYield || m.yieldNow())
}

// decorate wraps a part of a compiled expression, so that its steps are counted.
func (m *meter) decorate(i interpreter.InterpretableV2) (interpreter.InterpretableV2, error) {
	switch x := i.(type) {
	case *meteredAttribute, *meteredConstant, *meteredConstructor:
		return i, nil
	case interpreter.InterpretableAttribute:
		return &meteredAttribute{x, m, 1}, nil
	case interpreter.InterpretableConst:
		return &meteredConstant{x, m}, nil
	case interpreter.InterpretableConstructor:
		if t := x.Type(); t != types.ListType && t != types.MapType {
			return nil, errors.New("it creates a message, but can create only lists and maps")
		}
		return &meteredConstructor{x, m}, nil
	case interpreter.InterpretableCall:
		return m.wrapCall(x)
	}
	return i, nil // the remaining parts, such as && and loops, consist of other parts whose steps are counted
}

// meteredAttribute counts the steps for a variable with its fields and indices.
type meteredAttribute struct {
	interpreter.InterpretableAttribute
	m     *meter
	steps int
}

// AddQualifier implements interpreter.InterpretableAttribute. Each field or index needs one step.
func (a *meteredAttribute) AddQualifier(q interpreter.Qualifier) (interpreter.Attribute, error) {
	a.steps++
	_, err := a.InterpretableAttribute.AddQualifier(q)
	return a, err
}

// Exec implements interpreter.InterpretableV2.
func (a *meteredAttribute) Exec(f *interpreter.ExecutionFrame) ref.Val {
	a.m.spend(a.steps)
	return a.InterpretableAttribute.Exec(f)
}

// Resolve implements interpreter.Attribute. It is called if the attribute is the index of another
// one.
func (a *meteredAttribute) Resolve(vars interpreter.Activation) (any, error) {
	a.m.spend(a.steps)
	return a.InterpretableAttribute.Resolve(vars)
}

// meteredConstant counts the steps for a constant.
type meteredConstant struct {
	interpreter.InterpretableConst
	m *meter
}

// Exec implements interpreter.InterpretableV2.
func (c *meteredConstant) Exec(f *interpreter.ExecutionFrame) ref.Val {
	c.m.spend(1)
	return c.InterpretableConst.Exec(f)
}

// meteredConstructor counts the steps for a list or map literal. Loops use such lists to add an element to
// their result.
type meteredConstructor struct {
	interpreter.InterpretableConstructor
	m *meter
}

// Exec implements interpreter.InterpretableV2. It creates the value first: that work is limited by
// the length of the expression, but the value can have more parts.
func (c *meteredConstructor) Exec(f *interpreter.ExecutionFrame) ref.Val {
	v := c.InterpretableConstructor.Exec(f)
	c.m.chargeValue(v)
	return v
}

// wrapCall returns a call that counts the steps for its arguments before it runs.
func (m *meter) wrapCall(c interpreter.InterpretableCall) (interpreter.InterpretableV2, error) {
	name, overload := c.Function(), c.OverloadID()
	if name == operators.NotStrictlyFalse {
		return &meteredNotStrictlyFalse{c, m}, nil // unlike other functions, this one accepts an error as its argument
	}
	all, err := functionBindings()
	if err != nil {
		return nil, err
	}
	f, fromJSON := all[name], m.idsOfOperatorsOnJSON[c.ID()]
	return interpreter.NewCall(c.ID(), name, overload, c.Args(), func(args ...ref.Val) ref.Val {
		switch name {
		case operators.Equals:
			m.chargeComparison(args[0], args[1])
			return equalNumbers(args[0], args[1], fromJSON)
		case operators.NotEquals:
			m.chargeComparison(args[0], args[1])
			return types.Bool(equalNumbers(args[0], args[1], fromJSON) != types.True)
		case operators.In, operators.OldIn, overloads.DeprecatedIn:
			m.chargeSearch(args[0], args[1])
		case operators.Add:
			if sum, ok := m.concatLists(args[0], args[1]); ok {
				return sum
			}
		case overloads.Matches:
			if !m.chargeMatch(args[0], args[1]) {
				return types.NewErr("the pattern is longer than %d bytes", MaxLength)
			}
		case overloads.Size, overloads.TypeConvertType, overloads.TypeConvertDyn:
			m.chargeText(args[0])
		default:
			for _, a := range args {
				m.chargeValue(a)
			}
			m.chargeExtension(name, args)
		}
		if len(args) == 2 {
			if result, ok := calculate(name, args[0], args[1], fromJSON); ok {
				return result
			}
			if _, big := args[1].(largeInteger); big && isMixed(args[0], args[1]) {
				if _, both := args[0].(largeInteger); !both {
					args = []ref.Val{args[0], args[1].(largeInteger).Double} //nolint:forcetypeassert // the line above has checked the type
				}
			}
		}
		return invoke(f, name, overload, args)
	}), nil
}

// invoke calls a function of CEL in the same way as the CEL library.
func invoke(f *functions.Overload, name, overload string, args []ref.Val) ref.Val {
	if f != nil && (f.OperandTrait == 0 || args[0].Type().HasTrait(f.OperandTrait)) {
		switch {
		case len(args) == 1 && f.Unary != nil:
			return f.Unary(args[0])
		case len(args) == 2 && f.Binary != nil:
			return f.Binary(args[0], args[1])
		case f.Function != nil:
			return f.Function(args...)
		}
	}
	if r, ok := args[0].(traits.Receiver); ok && args[0].Type().HasTrait(traits.ReceiverType) {
		return r.Receive(name, overload, args[1:])
	}
	return types.NewErr("no such overload: %s", name)
}

// meteredNotStrictlyFalse counts the steps for a call of the CEL function @not_strictly_false, which loops use.
type meteredNotStrictlyFalse struct {
	interpreter.InterpretableCall
	m *meter
}

// Exec implements interpreter.InterpretableV2.
func (s *meteredNotStrictlyFalse) Exec(f *interpreter.ExecutionFrame) ref.Val {
	s.m.spend(1)
	return s.InterpretableCall.Exec(f)
}

// chargeText counts the steps for a value. Only texts need more than one step.
func (m *meter) chargeText(v ref.Val) {
	n := 0
	switch x := v.(type) {
	case types.String:
		n = len(x)
	case types.Bytes:
		n = len(x)
	case largeInteger:
		n = len(x.digits)
	}
	m.spend(textSteps(n))
}

// textSteps returns the steps for reading a text of n bytes.
func textSteps(n int) int { return 1 + n/textBytesPerStep }

// chargeValue counts the steps for a value and all of its parts.
func (m *meter) chargeValue(v ref.Val) {
	m.chargeText(v)
	switch x := v.(type) {
	case traits.Mapper:
		for it := x.Iterator(); it.HasNext() == types.True; {
			k := it.Next()
			m.chargeText(k)
			m.chargeValue(x.Get(k))
		}
	case traits.Lister:
		for i := range sizeOf(x) {
			m.chargeValue(x.Get(types.Int(i)))
		}
	}
}

// chargeComparison counts the steps for a comparison of two values.
func (m *meter) chargeComparison(a, b ref.Val) {
	switch x := a.(type) {
	case traits.Mapper:
		if y, ok := b.(traits.Mapper); ok && x.Size() == y.Size() {
			for it := x.Iterator(); it.HasNext() == types.True; {
				k := it.Next()
				m.chargeText(k)
				if other, ok := y.Find(k); ok {
					m.chargeComparison(x.Get(k), other)
				}
			}
		}
	case traits.Lister:
		if y, ok := b.(traits.Lister); ok && x.Size() == y.Size() {
			for i := range sizeOf(x) {
				m.chargeComparison(x.Get(types.Int(i)), y.Get(types.Int(i)))
			}
		}
	}
	m.chargeText(a)
}

// chargeSearch counts the steps for a search in a list or map.
func (m *meter) chargeSearch(v, in ref.Val) {
	m.chargeValue(v)
	if l, ok := in.(traits.Lister); ok {
		for i := range sizeOf(l) {
			m.chargeComparison(v, l.Get(types.Int(i)))
		}
	}
}

// concatLists returns a new list with the elements of two lists. The list of the CEL library would only refer to both,
// so that each access would pass through all lists of which it is composed. concatLists returns false if a or b is not
// a list.
func (m *meter) concatLists(a, b ref.Val) (ref.Val, bool) {
	if result, ok := a.(traits.MutableLister); ok { // a is the result of a loop, and b is its new element
		m.spend(1)
		return result.Add(b), true
	}
	x, isList := a.(traits.Lister)
	y, both := b.(traits.Lister)
	if !isList || !both {
		m.chargeText(a)
		m.chargeText(b)
		return nil, false
	}
	m.chargeValue(a)
	m.chargeValue(b)
	all := make([]ref.Val, 0, sizeOf(x)+sizeOf(y))
	for _, l := range []traits.Lister{x, y} {
		for i := range sizeOf(l) {
			all = append(all, l.Get(types.Int(i)))
		}
	}
	return types.NewRefValList(types.DefaultTypeAdapter, all), true
}

func sizeOf(l traits.Sizer) int {
	n, _ := l.Size().(types.Int)
	return int(n)
}

// chargeMatch counts the steps for a regular expression. In the worst case, each of its
// instructions reads each character. It returns false if the pattern is too long to be compiled.
func (m *meter) chargeMatch(text, pattern ref.Val) bool {
	p, ok := pattern.(types.String)
	if !ok {
		return true // the call itself returns an error for this type
	}
	if len(p) > MaxLength {
		return false
	}
	m.chargeText(p)
	re, err := syntax.Parse(string(p), syntax.Perl)
	if err != nil {
		return true
	}
	s, _ := text.(types.String)
	m.spend(countInstructions(re) * (1 + len(s)/textBytesPerStep))
	return true
}

// countInstructions estimates the length of the compiled regular expression.
func countInstructions(re *syntax.Regexp) int {
	n := 1 + len(re.Rune)/2
	for _, s := range re.Sub {
		n += countInstructions(s)
	}
	if re.Op == syntax.OpRepeat {
		n *= max(1, re.Min, re.Max)
	}
	return n
}

// chargeExtension counts the steps for string functions whose work or result can be much larger
// than their arguments.
func (m *meter) chargeExtension(name string, args []ref.Val) {
	text := func(i int) string {
		if i < len(args) {
			if s, ok := args[i].(types.String); ok {
				return string(s)
			}
		}
		return ""
	}
	switch name {
	case "indexOf", "lastIndexOf": // the library compares the whole text at each position
		m.spend(len(text(0)) / textBytesPerStep * (1 + len(text(1))))
	case "split":
		m.spend(1 + strings.Count(text(0), text(1)))
	case "replace":
		m.spend(strings.Count(text(0), text(1)) * (1 + len(text(2))/textBytesPerStep))
	case "join":
		if l, ok := args[0].(traits.Lister); ok {
			m.spend(sizeOf(l) * (1 + len(text(1))/textBytesPerStep))
		}
	}
}
