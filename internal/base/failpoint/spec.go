package failpoint

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// Action is the failure that a Spec causes at its point.
type Action string

// The actions. ExitStatus is chosen to differ from the program's own exit statuses.
const (
	ActionError Action = "error" // return ErrInjected
	ActionExit  Action = "exit"  // os.Exit(ExitStatus)
	ActionKill  Action = "kill"  // SIGKILL
	ActionFull  Action = "full"  // return ErrFull, fullHits times

	ExitStatus = 86
)

// Actions lists all actions.
var Actions = []Action{ActionError, ActionExit, ActionKill, ActionFull}

// ErrInjected is returned by ActionError.
var ErrInjected = errors.New("injected failure")

// ErrFull is returned by ActionFull, which simulates a disk that is full for a while.
var ErrFull = fmt.Errorf("injected: %w", syscall.ENOSPC)

const fullHits = 3

// Spec describes a hook, so that it can be passed to a child process as an argument.
type Spec struct {
	Point  string
	Hit    int // The argument n of At.
	Action Action
}

// String returns point:hit:action, which Parse reads.
func (s Spec) String() string { return fmt.Sprintf("%s:%d:%s", s.Point, s.Hit, s.Action) }

// Parse parses the result of Spec.String. It rejects unknown points and actions, so that a typo
// cannot make a crash test pass.
func Parse(text string) (Spec, error) {
	parts := strings.Split(text, ":")
	if len(parts) != 3 {
		return Spec{}, fmt.Errorf("failpoint %q: want point:hit:action", text)
	}

	hit, err := strconv.Atoi(parts[1])
	isValidHit := err == nil && hit >= 0
	if !isValidHit {
		return Spec{}, fmt.Errorf("failpoint %q: %q is not a count of hits", text, parts[1])
	}

	s := Spec{Point: parts[0], Hit: hit, Action: Action(parts[2])}
	if !slices.Contains(CrashPoints, s.Point) {
		return Spec{}, fmt.Errorf("failpoint %q: no such point; valid points: %s", text, strings.Join(CrashPoints, ", "))
	}
	if !slices.Contains(Actions, s.Action) {
		return Spec{}, fmt.Errorf("failpoint %q: no such action; valid actions: %v", text, Actions)
	}
	return s, nil
}

// Hook returns the hook that s describes.
func (s Spec) Hook() Hook {
	switch s.Action {
	case ActionExit:
		return At(s.Point, s.Hit, Exit(ExitStatus))
	case ActionKill:
		return At(s.Point, s.Hit, Kill())
	case ActionFull:
		hooks := make([]Hook, fullHits)
		for i := range hooks {
			hooks[i] = At(s.Point, s.Hit+i, Fail(fmt.Errorf("%s: %w", s.Point, ErrFull)))
		}
		return All(hooks...)
	default:
		return At(s.Point, s.Hit, Fail(fmt.Errorf("%s: %w", s.Point, ErrInjected)))
	}
}
