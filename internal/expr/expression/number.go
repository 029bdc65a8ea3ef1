package expression

import (
	"cmp"
	"encoding/json"
	"errors"
	"math"
	"strconv"
	"strings"

	"cel.dev/cel-go/cel"
	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
)

// JSON has one type of numbers. CEL has several, and usually does not mix them. Whole numbers in
// JSON become CEL integers, so that ids with 19 digits stay exact and `input.n % 2` works. Other
// numbers become doubles. If an operator has an integer and a double as operands, the integer
// becomes a double.

const (
	// A double can store every whole number up to maxExact exactly.
	maxExact = 1 << 53
	// maxWholeDigits limits how many digits a number with an exponent, such as 1e30, may have as a whole number. Larger
	// ones are doubles.
	maxWholeDigits = 40
	// minExponentNumber is the smallest whole number that release 0.0.2 wrote with an exponent in a
	// key, such as 1e+06.
	minExponentNumber = 1_000_000
)

// largeInteger is a whole number that needs more than 64 bits. It is equal only to numbers with the
// same digits. Arithmetic operators use the nearest double.
type largeInteger struct {
	types.Double
	digits string
}

// Equal implements ref.Val.
func (x largeInteger) Equal(other ref.Val) ref.Val {
	if y, ok := other.(largeInteger); ok {
		return types.Bool(x.digits == y.digits)
	}
	return x.Double.Equal(other)
}

// Compare implements traits.Comparer.
func (x largeInteger) Compare(other ref.Val) ref.Val {
	y, ok := other.(largeInteger)
	if !ok {
		return x.Double.Compare(other)
	}
	a, b := strings.TrimPrefix(x.digits, "-"), strings.TrimPrefix(y.digits, "-")
	if n := cmp.Compare(x.Double, y.Double); n != 0 {
		return types.Int(n)
	}
	n := cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b))
	if x.Double < 0 {
		n = -n
	}
	return types.Int(n)
}

// ConvertToType implements ref.Val.
func (x largeInteger) ConvertToType(to ref.Type) ref.Val {
	if to == types.StringType {
		return types.String(x.digits)
	}
	return x.Double.ConvertToType(to)
}

// toCELNumbers replaces the numbers in a decoded JSON value by CEL values. The result differs is true if
// release 0.0.2 wrote one of them differently in a key.
func toCELNumbers(v any) (out any, differs bool, err error) {
	switch x := v.(type) {
	case json.Number:
		out, err = parseNumber(string(x))
		n, ok := out.(int64)
		wasWrittenWithExponent, fitsFloat := n >= minExponentNumber || n <= -minExponentNumber, n <= maxExact && n >= -maxExact
		return out, ok && wasWrittenWithExponent && fitsFloat, err
	case map[string]any:
		for k, member := range x {
			value, d, err := toCELNumbers(member)
			if err != nil {
				return nil, false, err
			}
			x[k], differs = value, differs || d
		}
	case []any:
		for i, member := range x {
			value, d, err := toCELNumbers(member)
			if err != nil {
				return nil, false, err
			}
			x[i], differs = value, differs || d
		}
	}
	return v, differs, nil
}

// parseNumber returns the CEL value of a JSON number: an int64, a float64 or a largeInteger.
func parseNumber(text string) (any, error) {
	digits, whole := wholeDigits(text)
	if whole {
		if n, err := strconv.ParseInt(digits, 10, 64); err == nil {
			return n, nil
		}
	}
	f, err := strconv.ParseFloat(text, 64)
	if err != nil && (!whole || !math.IsInf(f, 0)) {
		return nil, errors.New("a number in the JSON is too large: " + text)
	}
	if whole {
		return largeInteger{types.Double(f), digits}, nil
	}
	return f, nil
}

// wholeDigits returns the digits of a JSON number without a fraction: 1000 for 1e3, and 1 for 1.0. It returns false if
// the number has a fraction or is too long.
func wholeDigits(text string) (string, bool) {
	if !strings.ContainsAny(text, ".eE") {
		return text, true
	}
	mantissa, exponent := text, 0
	if at := strings.IndexAny(text, "eE"); at >= 0 {
		var err error
		if exponent, err = strconv.Atoi(text[at+1:]); err != nil {
			return "", false
		}
		mantissa = text[:at]
	}
	unsigned := strings.TrimPrefix(mantissa, "-")
	before, after, _ := strings.Cut(unsigned, ".")
	digits, point := before+after, len(before)+exponent
	if strings.Trim(digits, "0") == "" {
		return "0", true
	}
	if point <= 0 || point > maxWholeDigits {
		return "", false
	}
	if point > len(digits) {
		digits += strings.Repeat("0", point-len(digits))
	}
	if strings.Trim(digits[point:], "0") != "" {
		return "", false
	}
	return mantissa[:len(mantissa)-len(unsigned)] + strings.TrimLeft(digits[:point], "0"), true
}

// toDoubles returns a copy of a value in which whole numbers are doubles, as in release 0.0.2.
// Numbers that would lose digits as a double stay exact.
func toDoubles(v any) any {
	switch x := v.(type) {
	case int64:
		if x <= maxExact && x >= -maxExact {
			return float64(x)
		}
	case map[string]any:
		out := make(map[string]any, len(x))
		for k, member := range x {
			out[k] = toDoubles(member)
		}
		return out
	case []any:
		out := make([]any, len(x))
		for i, member := range x {
			out[i] = toDoubles(member)
		}
		return out
	}
	return v
}

// mixedArithmetic makes the type checker accept arithmetic operators with an integer and a double.
func mixedArithmetic() []cel.EnvOption {
	out := []cel.EnvOption{cel.CrossTypeNumericComparisons(true)}
	for operator, name := range map[string]string{
		operators.Add: "add", operators.Subtract: "subtract", operators.Multiply: "multiply", operators.Divide: "divide",
	} {
		out = append(out, cel.Function(operator,
			cel.Overload(name+"_int64_double", []*cel.Type{cel.IntType, cel.DoubleType}, cel.DoubleType),
			cel.Overload(name+"_double_int64", []*cel.Type{cel.DoubleType, cel.IntType}, cel.DoubleType)))
	}
	return out
}

// isNumber reports whether the result of an expression is always a number, even if the type checker
// does not know its type, as in `input.n + 1`.
func isNumber(a *ast.AST, x ast.Expr) bool {
	switch a.GetType(x.ID()).Kind() { //nolint:exhaustive // other kinds are not numbers
	case types.IntKind, types.UintKind, types.DoubleKind:
		return true
	}
	if x.Kind() != ast.CallKind {
		return false
	}
	args := x.AsCall().Args()
	switch x.AsCall().FunctionName() {
	case operators.Add, operators.Subtract:
		return isNumber(a, args[0]) || isNumber(a, args[1])
	case operators.Multiply, operators.Divide, operators.Modulo:
		return true
	case operators.Conditional:
		return isNumber(a, args[1]) && isNumber(a, args[2])
	case overloads.TypeConvertDyn:
		return isNumber(a, args[0])
	}
	return false
}

// findOperatorsOnJSON returns the ids of operators between two values from JSON. In release 0.0.2 all
// these values were doubles, and existing expressions rely on that: `input.done / input.all` has a
// fraction, results can need more than 64 bits, and `type(input.n) == double` is true for every
// number.
func findOperatorsOnJSON(a *ast.AST) map[int64]bool {
	out := map[int64]bool{}
	fromJSON := func(x ast.Expr) bool { return a.GetType(x.ID()).Kind() == types.DynKind && !isNumber(a, x) }
	isType := func(x ast.Expr) bool {
		return x.Kind() == ast.CallKind && x.AsCall().FunctionName() == overloads.TypeConvertType && fromJSON(x.AsCall().Args()[0])
	}
	ast.PostOrderVisit(a.Expr(), ast.NewExprVisitor(func(x ast.Expr) {
		if x.Kind() != ast.CallKind {
			return
		}
		args := x.AsCall().Args()
		switch x.AsCall().FunctionName() {
		case operators.Add, operators.Subtract, operators.Multiply, operators.Divide:
			// The result of an operator between two values from JSON counts as a value from JSON too.
			ofBoth := func(x ast.Expr) bool { return fromJSON(x) || out[x.ID()] }
			out[x.ID()] = ofBoth(args[0]) && ofBoth(args[1])
		case operators.Negate:
			out[x.ID()] = fromJSON(args[0]) || out[args[0].ID()]
		case operators.Equals, operators.NotEquals:
			out[x.ID()] = isType(args[0]) || isType(args[1])
		}
	}))
	return out
}

// toDouble returns a number as a double.
func toDouble(v ref.Val) (types.Double, bool) {
	switch x := v.(type) {
	case types.Double:
		return x, true
	case types.Int:
		return types.Double(x), true
	case types.Uint:
		return types.Double(x), true
	case largeInteger:
		return x.Double, true
	}
	return 0, false
}

// isMixed reports whether the two numbers have different CEL types, or one of them needs more than 64 bits.
func isMixed(a, b ref.Val) bool {
	_, big := a.(largeInteger)
	_, both := b.(largeInteger)
	return big || both || a.Type() != b.Type()
}

// calculate evaluates an arithmetic operator. It returns false if the operands are not two numbers,
// or if CEL can evaluate the operator itself. If fromJSON is true, the operator is one of
// [findOperatorsOnJSON].
func calculate(operator string, a, b ref.Val, fromJSON bool) (ref.Val, bool) {
	x, isX := toDouble(a)
	y, isY := toDouble(b)
	if !isX || !isY {
		return nil, false
	}
	if !isMixed(a, b) {
		i, isInt := a.(types.Int)
		if !isInt {
			return nil, false // CEL implements these operators
		}
		j, _ := b.(types.Int)
		var exact ref.Val
		switch operator {
		case operators.Add:
			exact = i.Add(j)
		case operators.Subtract:
			exact = i.Subtract(j)
		case operators.Multiply:
			exact = i.Multiply(j)
		case operators.Divide:
			if exact = i.Divide(j); fromJSON && !types.IsError(exact) && i.Modulo(j) != types.IntZero {
				return x / y, true
			}
		default:
			return nil, false
		}
		if !fromJSON || !types.IsError(exact) {
			return exact, true
		}
	}
	switch operator {
	case operators.Add:
		return x + y, true
	case operators.Subtract:
		return x - y, true
	case operators.Multiply:
		return x * y, true
	case operators.Divide:
		return x / y, true
	}
	return nil, false
}

// equalNumbers compares two values. The comparison of the CEL library is wrong if only the second value is a
// largeInteger, so equalNumbers exchanges the two values. If fromJSON is true, the comparison is one of
// [findOperatorsOnJSON], and the types int and double are equal.
func equalNumbers(a, b ref.Val, fromJSON bool) ref.Val {
	if _, big := b.(largeInteger); big {
		a, b = b, a
	}
	same := types.Equal(a, b)
	if fromJSON && same != types.True {
		areIntAndDouble := func(x, y ref.Val) bool { return x == types.IntType && y == types.DoubleType }
		return types.Bool(areIntAndDouble(a, b) || areIntAndDouble(b, a))
	}
	return same
}

// EarlierKey returns the key that release 0.0.2 computed for an event, because the state can still contain such
// keys. That release wrote 1234567 as 1.234567e+06. EarlierKey returns "" if the key is the same as the present one, or
// if that release rounded a number in it. It must be called directly after [Evaluator.Evaluate], with the same text and
// event, and with the key from its result.
func (e *Evaluator) EarlierKey(text, key string, event *Event, steps int) string {
	mayDiffer := e.payload.changesEarlierKey || e.metadata.changesEarlierKey
	if e.scope != Keys || !mayDiffer {
		return ""
	}
	if len(event.Payload) == 0 && len(event.Metadata) == 0 {
		return ""
	}
	e.meter.stepsLeft, e.meter.setupSteps = steps, 0
	p, err := e.compile(text)
	if err != nil {
		return ""
	}
	got, err := e.run(p, nil, toDoubles(e.payload.lastValue(event.Payload)), toDoubles(e.metadata.lastValue(event.Metadata)), nil, event)
	if earlier, ok := got.(types.String); err == nil && ok && string(earlier) != key {
		return string(earlier)
	}
	return ""
}

// allowMixedNumbers lets ==, !=, in and ?: take an integer and a decimal, as in `input.n * 1.5 == 3`. The type checker
// requires two operands of one type, so allowMixedNumbers hides the type of one of them with dyn(...). Operands that
// are not numbers stay as they are, so that the checker still finds mistakes. It reports whether it has changed
// anything.
func allowMixedNumbers(a *ast.AST) (changed bool) {
	factory, id := ast.NewExprFactory(), ast.MaxID(a)
	hide := func(args []ast.Expr, i int) {
		args[i] = factory.NewCall(id, overloads.TypeConvertDyn, args[i])
		id++
		changed = true
	}
	ast.PostOrderVisit(a.Expr(), ast.NewExprVisitor(func(x ast.Expr) {
		if x.Kind() != ast.CallKind {
			return
		}
		args := x.AsCall().Args()
		switch x.AsCall().FunctionName() {
		case operators.Equals, operators.NotEquals:
			if looksNumeric(args[0]) && looksNumeric(args[1]) {
				hide(args, 1)
			}
		case operators.In:
			if looksNumeric(args[0]) {
				hide(args, 0)
			}
		case operators.Conditional:
			if looksNumeric(args[1]) && looksNumeric(args[2]) {
				hide(args, 2)
			}
		}
	}))
	return changed
}

// looksNumeric reports whether an expression that is not checked yet can only be a number.
func looksNumeric(x ast.Expr) bool {
	if x.Kind() == ast.LiteralKind {
		switch x.AsLiteral().(type) {
		case types.Int, types.Uint, types.Double:
			return true
		}
		return false
	}
	if x.Kind() != ast.CallKind {
		return false
	}
	args := x.AsCall().Args()
	switch x.AsCall().FunctionName() {
	case operators.Multiply, operators.Divide, operators.Modulo, overloads.Size, overloads.TypeConvertInt, overloads.TypeConvertDouble, overloads.TypeConvertUint:
		return true
	case operators.Add, operators.Subtract:
		return looksNumeric(args[0]) || looksNumeric(args[1])
	case operators.Negate, overloads.TypeConvertDyn:
		return looksNumeric(args[0])
	case operators.Conditional:
		return looksNumeric(args[1]) && looksNumeric(args[2])
	}
	return false
}
