package goroutine_test

import (
	"context"
	"runtime/pprof"
	"strings"
	"testing"

	"outlog/internal/base/goroutine"
)

func TestFamilyHasOnlyDescendants(t *testing.T) {
	release, families := make(chan struct{}), make(chan goroutine.Family)
	go func() {
		<-release
		families <- goroutine.CurrentFamily()
	}()

	family := goroutine.NewFamily()
	defer goroutine.Join(goroutine.Join(family))

	go func() {
		go func() { families <- goroutine.CurrentFamily() }()
	}()
	if <-families != family {
		t.Error("a grandchild is not in the family")
	}

	close(release)
	if <-families == family {
		t.Error("an older goroutine is in the family")
	}
}

func TestFamilyKeepsProfilerLabels(t *testing.T) {
	pprof.Do(t.Context(), pprof.Labels("route", "checkout"), func(context.Context) {
		outer, family := goroutine.CurrentFamily(), goroutine.NewFamily()
		defer goroutine.Join(goroutine.Join(family))
		if family == outer {
			t.Error("the family is not new")
		}

		var profile strings.Builder
		if err := pprof.Lookup("goroutine").WriteTo(&profile, 1); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(profile.String(), `"route":"checkout"`) {
			t.Errorf("the profile lacks the label:\n%s", &profile)
		}
	})
}
