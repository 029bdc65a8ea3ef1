package documents

// This file lets four callers use a recipe at once. Three of them follow its page. The fourth, the stranger, calls each
// method that the worker has registered with each of strangeArguments, in a seeded order. The callers use HTTP, because
// the libraries would refuse most of these arguments before they sent them.
//
// A recipe is played in rounds, each with a new key, because most recipes decide everything in a key's first calls.
// recipe_rules_linux_test.go has the rules of each recipe.

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

var strangerSeed = flag.Uint64("stranger-seed", 1, "seed for the order of the stranger's calls in TestRecipes")

const roundsPerRecipe = 10

// strangeArguments are bodies of requests. KEY stands for the key of the round.
var strangeArguments = []string{
	``, `null`, `true`, `false`, `[]`, `{}`, `["a", "b"]`, `{"cents": 4000}`,
	`0`, `1`, `-5`, `0.5`, `3999`, `4000`, `9007199254740991`, `1000000000000000000000000000000`,
	`""`, `"4000"`, `"no"`, `"yes"`, `"__proto__"`, `"\u0000 😀"`, `"` + strings.Repeat("x", 400_000) + `"`,
	`{"sender": "KEY", "number": 1000000, "item": "forged"}`,
	`[{"sender": "KEY", "number": 1000000, "item": "forged"}]`,
	`[{"sender": "other", "number": 1, "item": 5}]`,
	`[{"sender": "other", "number": 2, "item": "` + strings.Repeat("x", 400_000) + `"}]`,
}

// recipeRules describes the correct use of a recipe, and its invariant.
type recipeRules struct {
	// keys has the key that the stranger calls for each class. KEY stands for the key of the round.
	keys map[string]string
	// accepts reports for a method whether a call with this argument may complete. Other methods may accept anything.
	accepts map[string]func(argument any) bool
	// prepare runs before the callers of a round. It can be nil.
	prepare func(r *round)
	// use makes the calls of one of the three users.
	use func(r *round, user string)
	// check asserts the invariant after all callers have ended.
	check func(r *round)
}

// methodCall is a call that has completed.
type methodCall struct {
	method           string
	argument, output any
}

// round is the use of one key by four callers.
type round struct {
	t     *testing.T
	dir   scriptDir
	node  httpPort
	key   string
	rules recipeRules

	mu        sync.Mutex
	completed []methodCall
}

// httpPort is an address of a node, with a token or ticket for it.
type httpPort struct{ url, token string }

// playRecipes plays all recipes at the same time, on the cluster in dir.
func playRecipes(t *testing.T, dir scriptDir, pages []string) {
	t.Helper()
	url, token, _ := strings.Cut(dir.run(`. ./.limpet-dev/env; echo "$LIMPET_URL $HATCHET_CLIENT_TOKEN"`), " ")
	var classes []struct {
		Name    string   `json:"name"`
		Methods []string `json:"methods"`
	}
	if err := json.Unmarshal([]byte(dir.run(`limpet class list -o json`)), &classes); err != nil {
		t.Fatal(err)
	}
	var recipes sync.WaitGroup
	for _, page := range pages {
		name := strings.TrimSuffix(path.Base(page), ".md")
		rules := rulesOfRecipes[name]
		var requests [][2]string // the path and the body
		for _, class := range classes {
			for _, method := range class.Methods {
				for _, argument := range strangeArguments {
					if key, ok := rules.keys[class.Name]; ok {
						requests = append(requests, [2]string{path.Join(class.Name, key, method), argument})
					}
				}
			}
		}
		random := rand.New(rand.NewPCG(*strangerSeed, 0))
		random.Shuffle(len(requests), func(i, j int) { requests[i], requests[j] = requests[j], requests[i] })
		recipes.Go(func() {
			t.Run("four-callers-"+name, func(t *testing.T) {
				if len(requests) == 0 {
					t.Fatal("add the recipe and its classes to rulesOfRecipes")
				}
				for n := range roundsPerRecipe {
					r := &round{t: t, dir: scriptDir{t, dir.path, dir.env}, node: httpPort{url, token}, key: fmt.Sprint("round:", n), rules: rules}
					r.play(requests[n*len(requests)/roundsPerRecipe:(n+1)*len(requests)/roundsPerRecipe], random.IntN(3))
				}
			})
		})
	}
	recipes.Wait()
}

// play runs the callers, and checks the invariant. The stranger sends headStart of its requests before the users begin.
func (r *round) play(requests [][2]string, headStart int) {
	callAsStranger := func(requests [][2]string) {
		for _, request := range requests {
			r.try(r.node, request[0], request[1])
		}
	}
	if r.rules.prepare != nil {
		r.rules.prepare(r)
	}
	callAsStranger(requests[:headStart])
	var callers sync.WaitGroup
	callers.Go(func() { callAsStranger(requests[headStart:]) })
	for _, user := range []string{"ada", "bob", "cy"} {
		callers.Go(func() { r.rules.use(r, user) })
	}
	callers.Wait()
	r.rules.check(r)
}

func (r *round) errorf(format string, args ...any) {
	r.t.Helper()
	r.t.Errorf("%s: %.600s", r.key, fmt.Sprintf(format, args...))
}

// send makes a request, decodes the answer into result, and returns the HTTP status. It replaces KEY in route and body.
func (r *round) send(port httpPort, verb, route, body string, result any) int {
	withKey := strings.NewReplacer("KEY", r.key).Replace
	request, err := http.NewRequestWithContext(r.t.Context(), verb, port.url+"/api/v1/"+withKey(route), strings.NewReader(withKey(body)))
	if err != nil {
		r.errorf("%v", err)
		return 0
	}
	request.Header.Set("Authorization", "Bearer "+port.token)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		r.errorf("%v", err)
		return 0
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	if err := cmp.Or(err, json.Unmarshal(text, result)); err != nil {
		r.errorf("%s: %v in %s", route, err, text)
	}
	return response.StatusCode
}

// try calls CLASS/KEY/METHOD, and returns the output or the code of the refusal. It reports a call that has completed
// against the rules, and a call that has failed without a clear refusal, for example by a crash.
func (r *round) try(port httpPort, route, body string) (output any, refusal string) {
	var answer struct {
		Output any    `json:"output"`
		Code   string `json:"code"`
		Error  string `json:"error"`
		Errors any    `json:"errors"`
	}
	status := r.send(port, http.MethodPost, fmt.Sprint("call/", route, "?wait=", testkit.Patience), body, &answer)
	isTimerOnly := status == http.StatusBadRequest && strings.Contains(fmt.Sprint(answer.Errors), "only the timers")
	isAppError := answer.Code != "" && !strings.HasPrefix(answer.Code, "limpet.")
	if status != http.StatusOK {
		if !isTimerOnly && !isAppError && answer.Code != "limpet.bad_argument" {
			r.errorf("%s %.60s has failed with the status %d: %+v", route, body, status, answer)
		}
		return nil, cmp.Or(answer.Code, http.StatusText(status))
	}
	call := methodCall{method: path.Base(route), output: answer.Output}
	if err := json.Unmarshal([]byte(cmp.Or(body, "null")), &call.argument); err != nil {
		r.errorf("%v", err)
	}
	if accepts := r.rules.accepts[call.method]; accepts != nil && !accepts(call.argument) {
		r.errorf("%s has accepted the argument %.60q", route, body)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.completed = append(r.completed, call)
	return call.output, ""
}

// call makes a call that must complete, unless it is refused with one of the given codes.
func (r *round) call(route, body string, allowedCodes ...string) any {
	output, refusal := r.try(r.node, route, body)
	if refusal != "" && !slices.Contains(allowedCodes, refusal) {
		r.errorf("%s %s was refused with %s", route, body, refusal)
	}
	return output
}

// callsOf returns the completed calls of a method, including the stranger's calls.
func (r *round) callsOf(method string) []methodCall {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(r.completed), func(c methodCall) bool { return c.method != method })
}

// argumentsOf returns the arguments of the completed calls of a method.
func (r *round) argumentsOf(method string) (arguments []any) {
	for _, c := range r.callsOf(method) {
		arguments = append(arguments, c.argument)
	}
	return arguments
}

// storedKey is a line of `limpet key export`.
type storedKey struct {
	State  map[string]any `json:"state"`
	Timers any            `json:"timers"`
}

// export returns the round's key of a class.
func (r *round) export(class string) (key storedKey) {
	// With --prefix, a key without data is no error. No round's key begins with another round's key.
	if line := r.dir.run(fmt.Sprintf("limpet key export %s --prefix %s 2>> export.log", class, r.key)); line != "" {
		if err := json.Unmarshal([]byte(line), &key); err != nil {
			r.errorf("%v in %s", err, line)
		}
	}
	return key
}

// awaitTimers waits until the round's key of a class has no timers, and returns its state.
func (r *round) awaitTimers(class string) map[string]any {
	var key storedKey
	testkit.WaitFor(r.t, "the timers of "+r.key, func() bool { key = r.export(class); return key.Timers == nil })
	return key.State
}

// readList returns a stored list of the round's key.
func (r *round) readList(class, list string) []any {
	var page struct {
		Items []any `json:"items"`
	}
	r.send(r.node, http.MethodGet, "state/"+class+"/KEY?limit=1000&list="+list, "", &page)
	return page.Items
}
