//go:build unix

package lives

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// listed is how many of a life's applications are named in the configuration. The others are tenants.
const listed = 2

const tenantPattern = "tenant-*.db"

// tenantSteps happen only in lives with a pattern.
var tenantSteps = []step{
	{"tenant comes", 6, func(l *life) { l.maybeStopped(l.addTenant) }},
	{"tenant goes", 4, (*life).removeTenant},
	{"tenant is copied", 5, (*life).copyTenant},
}

func (l *life) tenantPath(name string) string {
	return filepath.Join(l.folder, strings.Replace(tenantPattern, "*", name, 1))
}

// maybeStopped runs do while the service runs, or between two runs.
func (l *life) maybeStopped(do func()) {
	if l.random.IntN(2) == 0 {
		do()
	} else {
		l.restart(do)
	}
}

func (l *life) addTenant() {
	name := filepath.Base(l.newName("t"))
	app := newApplication(l.t, l.tenantPath(name), habits[l.random.IntN(len(habits))])
	app.tenant = name
	l.apps = append(l.apps, app)
	l.commitIn(app)
}

// tenant returns one of the tenants, after adding one if there is none.
func (l *life) tenant() *application {
	if len(l.apps) == listed {
		l.addTenant()
	}
	return l.apps[listed+l.random.IntN(len(l.apps)-listed)]
}

// removeTenant deletes a file whose events have arrived, and confirms that after the warning.
func (l *life) removeTenant() {
	app := l.tenant()
	l.commitIn(app) // so that a new or restored data directory knows the file
	l.settle()
	l.maybeStopped(func() {
		app.close()
		require.NoError(l.t, os.Remove(app.path))
	})
	l.apps = slices.DeleteFunc(l.apps, func(other *application) bool { return other == app })
	l.awaitTenant(app.tenant, "missing")
	require.Contains(l.t, l.outlog(l.folder, "status"), "tenants remove "+app.tenant)
	l.outlog(l.folder, "tenants", "remove", app.tenant)
	l.awaitTenant(app.tenant, "")
}

// copyTenant leaves a backup in the pattern until it is held. Its newest rows may not have been imported yet.
func (l *life) copyTenant() {
	app := l.tenant()
	name := app.tenant + ".bak"
	l.maybeStopped(func() {
		l.commitIn(app)
		app.exec(`VACUUM INTO ?`, l.tenantPath(name))
	})
	if l.random.IntN(3) == 0 {
		l.restart(func() {
			l.loseDirectory()
			require.NoError(l.t, os.Rename(app.copy(), l.tenantPath(name))) // a new log can only compare the rows that are left
		})
	}
	l.awaitTenant(name, "copy")
	require.NoError(l.t, os.Remove(l.tenantPath(name)))
	l.awaitTenant(name, "")
}

// awaitTenant waits until `outlog tenants` shows a state, or "" for none.
func (l *life) awaitTenant(name, state string) {
	l.await(fmt.Sprintf("tenant %s to be %q", name, state), testkit.Limit, func() bool {
		var list struct {
			Tenants []struct{ Name, State string }
		}
		require.NoError(l.t, json.Unmarshal([]byte(l.outlog(l.folder, "tenants", "--json")), &list))
		for _, t := range list.Tenants {
			if t.Name == name {
				return t.State == state
			}
		}
		return state == ""
	})
}

// delivered returns the tenant and the aggregate id with which an event must arrive.
func (e *event) delivered() (tenant, aggregateID string) {
	if e.app == nil || e.app.tenant == "" {
		return "", e.aggregate
	}
	return e.app.tenant, e.app.tenant + ":" + e.aggregate
}
