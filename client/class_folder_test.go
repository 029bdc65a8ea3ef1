//nolint:thelper // the functions that get t are the bodies of tests
package limpet_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// workspace creates a file in each of its hooks and methods, and then calls the service's action with the same name.
type workspace struct {
	limpet.Stored[struct{ Calls int }]

	Files limpet.Folder `sticky:"HARD"`

	service *workspaceService
}

type workspaceService struct {
	*counterService

	cluster    *limpettest.Cluster
	edit, peek *limpet.Method[string, string]
	instance   atomic.Pointer[workspace]
	// intercept can replace the outcome of the client's calls to the cluster.
	intercept atomic.Pointer[func(ctx context.Context, request, reply any) error]
}

func (c *workspace) touch(ctx limpet.Context, step, file string) error {
	if err := os.WriteFile(filepath.Join(c.Files.Path(), file), nil, 0o600); err != nil {
		return err
	}
	return c.service.step(ctx, step, c.Key)
}

func (c *workspace) Load(ctx limpet.Context) error {
	c.service.instance.Store(c)
	if c.Files.IsNew() {
		return c.touch(ctx, "clone", "cloned")
	}
	return c.service.step(ctx, "load", c.Key)
}

func (c *workspace) Save(limpet.Context) error { return nil }

func (c *workspace) Close() error { return c.touch(nil, "close", "closed") }

// list returns the names of the files.
func (c *workspace) list(ctx limpet.Context, step, file string) (string, error) {
	if err := c.touch(ctx, step, file); err != nil {
		return "", err
	}
	entries, err := os.ReadDir(c.Files.Path())
	var names []string
	for _, entry := range entries {
		names = append(names, entry.Name())
	}
	return strings.Join(names, " "), err
}

func testWorkspaces(t *testing.T, limit time.Duration, test func(*testing.T, *workspaceService)) {
	t.Helper()
	testkit.Within(t, limit, func(t *testing.T) {
		s := &workspaceService{counterService: newCounterService(t)}
		s.cluster = limpettest.New(t, s.logOption(), limpet.WithDialOptions(grpc.WithChainUnaryInterceptor(s.interceptCall)))
		class := limpet.NewClass(s.cluster.Client(), "workspace", func() *workspace { return &workspace{service: s} }, limpet.ClassOptions{Keep: time.Hour, Saves: limpet.OnLeave})
		s.edit = limpet.NewMethod(class, "edit", func(c *workspace, ctx limpet.Context, file string) (string, error) { return c.list(ctx, "edit", file) },
			limpet.WithExecutionTimeout(30*time.Second))
		s.peek = limpet.NewMethod(class, "peek", func(c *workspace, ctx limpet.Context, file string) (string, error) { return c.list(ctx, "peek", file) },
			limpet.WithShared(), limpet.WithRetries(1))
		s.cluster.StartWorker(limpet.WithClasses(class))
		synctest.Wait() // for the first sweep of the disk, whose short lock on a folder would delay a load
		test(t, s)
	})
}

func (s *workspaceService) interceptCall(ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	err := invoke(ctx, method, request, reply, conn, opts...)
	if intercept := s.intercept.Load(); intercept != nil && err == nil {
		return (*intercept)(ctx, request, reply)
	}
	return err
}

func (s *workspaceService) setIntercept(intercept func(ctx context.Context, request, reply any) error) {
	s.intercept.Store(&intercept)
}

func (s *workspaceService) begin(method *limpet.Method[string, string], file string) *limpet.Call[string] {
	s.t.Helper()
	call, err := method.Start(s.t.Context(), "a", file)
	if err != nil {
		s.t.Fatal(err)
	}
	synctest.Wait()
	return call
}

func (s *workspaceService) wantResult(call *limpet.Call[string], want string) {
	s.t.Helper()
	if got, err := call.Result(s.t.Context()); got != want || err != nil {
		s.t.Fatalf("got the files %q and the error %v, want %q", got, err, want)
	}
}

func (s *workspaceService) wantFiles(file, want string) {
	s.t.Helper()
	s.wantResult(s.begin(s.edit, file), want)
}

func (s *workspaceService) wantCrash(method *limpet.Method[string, string], file string, parts ...string) {
	s.t.Helper()
	_, err := method.Call(s.t.Context(), "a", file)
	wantCode(s.t, err, limpet.CodeCrash, parts...)
}

func (s *workspaceService) wantRemoved(path string) {
	s.t.Helper()
	synctest.Wait()
	if _, err := os.Stat(path); err == nil {
		s.t.Errorf("%s still exists", path)
	}
}

func (s *workspaceService) path() string { return s.instance.Load().Files.Path() }

func TestFolderOutlivesItsInstance(t *testing.T) {
	for name, leave := range map[string]func(*limpettest.Cluster) error{
		"release": func(c *limpettest.Cluster) error { return c.Release("workspace", "a") },
		"drain":   (*limpettest.Cluster).RestartWorker,
		"kill":    func(c *limpettest.Cluster) error { c.KillWorker(); return nil },
		"import": func(c *limpettest.Cluster) error {
			c.SetState("workspace", "a", map[string]int{"Calls": 3})
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			var path string
			testWorkspaces(t, time.Second, func(t *testing.T, s *workspaceService) {
				s.on("edit", failStep)
				s.wantCrash(s.edit, "failed")
				path = s.path()
				wantNoError(t, leave(s.cluster))
				s.wantFiles("x", "cloned closed failed x")
				s.wantSteps("clone a, edit a, close a, load a, edit a")
				if got, err := s.edit.Call(t.Context(), "A", "y"); got != "cloned y" || err != nil || !filepath.IsAbs(path) {
					t.Errorf("got the files %q and the error %v for another key, and the path %s", got, err, path)
				}
			})
			if _, err := os.Stat(path); err == nil {
				t.Errorf("%s has outlasted the test", path)
			}
		})
	}
}

func TestOnlyAFailedFirstLoadDiscardsTheFolder(t *testing.T) {
	testWorkspaces(t, 0, func(t *testing.T, s *workspaceService) {
		for _, failure := range []func(limpet.Context) error{failStep, panicInStep} {
			s.on("clone", failure)
			s.wantCrash(s.edit, "never", errInjected.Error())
			s.wantRemoved(s.path())
		}
		s.wantFiles("x", "cloned x")
		wantNoError(t, s.cluster.Release("workspace", "a"))
		s.on("load", failStep)
		s.wantCrash(s.edit, "never", errInjected.Error())
		s.wantFiles("y", "cloned closed x y")
	})
}

func TestLoadThatOutlastsItsCallKeepsItsFolder(t *testing.T) {
	testWorkspaces(t, time.Minute, func(t *testing.T, s *workspaceService) {
		s.on("clone", func(limpet.Context) error { time.Sleep(40 * time.Second); return nil })
		_, err := s.edit.Call(t.Context(), "a", "never")
		wantCode(t, err, limpet.CodeTimeout)
		s.wantFiles("x", "cloned x")
		s.wantSteps("clone a, edit a")
	})
}

func TestNoMethodRunsBeforeTheClusterKnowsANewFolder(t *testing.T) {
	testWorkspaces(t, 0, func(t *testing.T, s *workspaceService) {
		answered := make(chan error)
		s.setIntercept(func(_ context.Context, request, _ any) error {
			if put, ok := request.(*limpetv1.PutFolderRequest); ok && put.GetChange().GetOperation() == limpetv1.FolderChange_CREATE {
				return <-answered
			}
			return nil
		})
		first, shared := s.begin(s.edit, "never"), s.begin(s.peek, "x")
		s.wantSteps("clone a")
		answered <- status.Error(codes.Internal, "unknown outcome")
		_, err := first.Result(t.Context())
		wantCode(t, err, limpet.CodeCrash, "unknown outcome")
		s.wantResult(shared, "cloned closed x")
		s.wantSteps("close a, load a, peek a")
	})
}

func TestDeletedKeyLosesItsFolder(t *testing.T) {
	for name, remove := range map[string]func(*workspaceService){
		"delete": func(s *workspaceService) {
			if hadData, err := s.cluster.Client().DeleteKey(s.t.Context(), "workspace", "a"); !hadData || err != nil {
				s.t.Errorf("got %v and the error %v, want a key with data", hadData, err)
			}
		},
		"expiry": func(s *workspaceService) { s.cluster.Advance(time.Hour) },
		"destroy": func(s *workspaceService) {
			s.on("edit", func(ctx limpet.Context) error { return s.instance.Load().Destroy(ctx) })
			s.wantFiles("y", "cloned x y")
		},
	} {
		t.Run(name, func(t *testing.T) {
			testWorkspaces(t, 0, func(t *testing.T, s *workspaceService) {
				s.wantFiles("x", "cloned x")
				path := s.path()
				remove(s)
				s.wantRemoved(path)
				s.wantFiles("z", "cloned z")
				if s.log.Len() > 0 || !slices.Contains(s.steps, "close a") {
					t.Errorf("got the steps %q, and the log %s", s.steps, &s.log)
				}
			})
		})
	}
}

func TestCallStartsAgainWithANewFolderAfterADeletion(t *testing.T) {
	for step, want := range map[string]string{"clone": "clone a, close a, clone a, edit a", "edit": "clone a, edit a, close a, clone a, edit a"} {
		// The removal of the old folder and the next load take the key's lock at the same time, so the load may pause once.
		testWorkspaces(t, 2*time.Millisecond, func(_ *testing.T, s *workspaceService) {
			proceed := make(chan struct{})
			s.on(step, blockUntil(proceed))
			call := s.begin(s.edit, "x")
			s.cluster.DeleteState("workspace", "a")
			close(proceed)
			s.wantResult(call, "cloned x")
			s.wantSteps(want)
		})
	}
}

func TestMissingHardFolderFailsTheCallWithoutARetry(t *testing.T) {
	testWorkspaces(t, 0, func(t *testing.T, s *workspaceService) {
		s.wantFiles("x", "cloned x")
		wantNoError(t, s.cluster.Release("workspace", "a"))
		wantNoError(t, os.RemoveAll(s.path()))
		s.wantCrash(s.peek, "never", "limpet disk forget", "--key workspace/a")
		s.wantSteps("clone a, edit a, close a")
		if count := strings.Count(s.log.String(), "\n"); count != 1 {
			t.Errorf("got %d failed attempts in the log, want 1", count)
		}
	})
}

func TestFolderStaysLockedUntilTheCodeOfItsInstanceHasEnded(t *testing.T) {
	for _, step := range []string{"edit", "peek"} {
		testWorkspaces(t, 2*time.Minute, func(t *testing.T, s *workspaceService) {
			proceed := make(chan struct{})
			s.on(step, blockUntil(proceed))
			wantNoError(t, s.begin(map[string]*limpet.Method[string, string]{"edit": s.edit, "peek": s.peek}[step], "stalled").Cancel(t.Context()))
			if err := s.cluster.Release("workspace", "a"); (err != nil) != (step == "edit") {
				t.Errorf("%s: the release returned %v", step, err)
			}
			var holder atomic.Value
			s.setIntercept(func(_ context.Context, request, _ any) error {
				if put, ok := request.(*limpetv1.PutFolderRequest); ok {
					holder.Store(put.GetChange().GetHolder())
				}
				return nil
			})
			_, err := s.edit.Call(t.Context(), "a", "never")
			wantCode(t, err, limpet.CodeTimeout)
			next := s.begin(s.edit, "x")
			time.Sleep(10 * time.Second)
			wantText(t, fmt.Sprint(holder.Load()), `worker "test"`)
			close(proceed)
			s.wantResult(next, "cloned closed stalled x")
		})
	}
}

func TestKilledWorkerOfTheFakeKeepsNoLock(t *testing.T) {
	testWorkspaces(t, 10*time.Second, func(_ *testing.T, s *workspaceService) {
		proceed := make(chan struct{})
		defer close(proceed)
		s.on("edit", blockUntil(proceed))
		call := s.begin(s.edit, "x")
		s.cluster.KillWorker()
		s.wantResult(call, "cloned x")
	})
}

func TestIdleInstanceReleasesTheFolderOfAKeyThatHasLeft(t *testing.T) {
	testWorkspaces(t, 10*time.Second, func(_ *testing.T, s *workspaceService) {
		s.wantFiles("x", "cloned x")
		time.Sleep(5 * time.Second)
		s.wantSteps("clone a, edit a")
		s.setIntercept(func(_ context.Context, request, reply any) error {
			if stale, ok := reply.(*limpetv1.FindStaleKeysResponse); ok {
				stale.Keys = request.(*limpetv1.FindStaleKeysRequest).GetKeys() //nolint:forcetypeassert // it belongs to the reply
			}
			return nil
		})
		time.Sleep(3 * time.Second)
		s.wantSteps("close a")
	})
}

type (
	storesNothing = limpet.Stored[struct{}]
	softFiles     struct {
		Files limpet.Folder `sticky:"SOFT"`
	}
)

func declareClass[T any, P interface {
	*T
	limpet.Stateful
}](c *limpet.Client) limpet.WorkerOption {
	options := limpet.ClassOptions{Keep: time.Hour}
	if _, hasSave := any(new(T)).(limpet.Saver); hasSave {
		options.Saves = limpet.OnLeave
	}
	class := limpet.NewClass(c, "c", func() P { return new(T) }, options)
	limpet.NewMethod(class, "m", func(P, limpet.Context, struct{}) (none struct{}, _ error) { return none, nil })
	return limpet.WithClasses(class)
}

func TestFolderOnTheWire(t *testing.T) {
	for want, declare := range map[*limpetv1.FolderOptions]func(*limpet.Client) limpet.WorkerOption{
		{Hard: true}: declareClass[workspace],
		{WaitMs: 40_000}: declareClass[struct {
			storesNothing
			softFiles
		}],
		{}: declareClass[struct {
			storesNothing
			limpet.Folder `sticky:"SOFT" wait:"0s"`
		}],
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			var declared limpetv1.WorkerClasses
			s := new(workspaceService)
			s.setIntercept(func(ctx context.Context, request, _ any) error {
				if _, ok := request.(*compat.WorkerRegisterRequest); ok {
					headers, _ := metadata.FromOutgoingContext(ctx)
					wantNoError(t, proto.Unmarshal([]byte(headers[limpetv1.HeaderClasses][0]), &declared))
					return status.Errorf(codes.InvalidArgument, "header %s: unknown option", limpetv1.HeaderClasses)
				}
				return nil
			})
			c, disk := limpettest.New(t, limpet.WithDialOptions(grpc.WithChainUnaryInterceptor(s.interceptCall))).Client(), t.TempDir()
			t.Setenv("LIMPET_DISK", disk)
			w, err := limpet.NewWorker(c, "w", declare(c), limpet.WithoutGossip())
			wantNoError(t, err)
			wantText(t, fmt.Sprint(w.Run(t.Context())), "unknown option")
			id, err := os.ReadFile(filepath.Join(disk, "disk-id"))
			wantNoError(t, err)
			want.KeepMs = time.Hour.Milliseconds()
			if got := declared.GetClasses()[0].GetFolder(); got == nil || !proto.Equal(got, want) || declared.GetDisk()+"\n" != string(id) {
				t.Errorf("got %v, want the folder %v on the disk %s", &declared, want, id)
			}
		})
	}
}

func TestInvalidFoldersAreRejected(t *testing.T) {
	t.Setenv("LIMPET_DISK", "")
	c := limpettest.New(t).Client()
	for want, declare := range map[string]func(*limpet.Client) limpet.WorkerOption{
		"LIMPET_DISK": declareClass[workspace],
		"Folder in the field Files: the class stores nothing": declareClass[struct {
			limpet.Instance
			softFiles
		}],
		`sticky is ""`: declareClass[struct {
			storesNothing
			Files limpet.Folder
		}],
		`sticky is "soft"`: declareClass[struct {
			storesNothing
			Files limpet.Folder `sticky:"soft"`
		}],
		`wait is "1s"`: declareClass[struct {
			storesNothing
			Files limpet.Folder `sticky:"HARD" wait:"1s"`
		}],
		`wait is "40"`: declareClass[struct {
			storesNothing
			Files limpet.Folder `sticky:"SOFT" wait:"40"`
		}],
		`wait is "25h"`: declareClass[struct {
			storesNothing
			Files limpet.Folder `sticky:"SOFT" wait:"25h"`
		}],
		"the limit is one": declareClass[struct {
			storesNothing
			softFiles
			Other limpet.Folder `sticky:"SOFT"`
		}],
		"is a pointer": declareClass[struct {
			storesNothing
			Files *limpet.Folder `sticky:"SOFT"`
		}],
		"embedded pointer": declareClass[struct {
			storesNothing
			*softFiles
		}],
		"exported": declareClass[struct {
			storesNothing
			files limpet.Folder `sticky:"SOFT"`
		}],
	} {
		_, err := limpet.NewWorker(c, "w", declare(c))
		wantText(t, fmt.Sprint(err), want)
	}
}

func TestOnlyAClassWithAFolderNeedsAUsableDisk(t *testing.T) {
	c, file := limpettest.New(t).Client(), filepath.Join(t.TempDir(), "file")
	wantNoError(t, os.WriteFile(file, nil, 0o600))
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for hasFolder, classes := range map[bool]limpet.WorkerOption{true: declareClass[workspace](c), false: declareClass[storesNothing](c)} {
		w, err := limpet.NewWorker(c, "w", classes, limpet.WithDisk(file))
		wantNoError(t, err)
		if err := w.Run(ended); strings.Contains(fmt.Sprint(err), file) != hasFolder {
			t.Errorf("got the error %v for a worker with hasFolder %v", err, hasFolder)
		}
	}
}

func TestFolderWithoutAKeyHasNoPath(t *testing.T) {
	defer func() { wantText(t, fmt.Sprint(recover()), "belongs to no key") }()
	_ = limpet.Folder{}.Path()
}
