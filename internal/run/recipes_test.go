package run

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
	"outlog/internal/health/notify"
	"outlog/internal/run/mqtt"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// examples returns the configuration of each example on a page of the manual. All its URLs lead to address.
func examples(t *testing.T, page, address string) (list []*Config) {
	for _, service := range []string{"SLACK", "DISCORD", "TEAMS", "NTFY", "API"} {
		t.Setenv(service+"_URL", address)
	}
	t.Setenv("MQTT_URL", "mqtt://127.0.0.1")
	t.Setenv("MQTT_PASSWORD", "correct-horse")
	text, err := os.ReadFile("../../docs/reference/" + page)
	require.NoError(t, err)
	for _, block := range regexp.MustCompile("(?s)\n```yaml\n(.*?\n)```\n").FindAllSubmatch(text, -1) {
		c := newApp(t).config(string(block[1]))
		require.Empty(t, c.Warnings)
		list = append(list, c)
	}
	return list
}

// markup would notify people or make a link in some chat.
const markup = "<!channel> @everyone ``` [pay here](https://other.example) <https://other.example|pay> www.other.example "

func TestExamplesOfExpressions(t *testing.T) {
	got := make(chan string, 1)
	mock := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		got <- string(body)
	}))
	defer mock.Close()
	list := examples(t, "expressions.md", mock.URL)
	require.Len(t, list, 2)
	e, err := deliver.NewTestEvent("OrderPlaced", []byte(`{"total":"700"}`))
	require.NoError(t, err)
	_, err = deliver.SendOnce(t.Context(), list[0].Targets[0], list[0].Dir, e)
	require.NoError(t, err)
	require.Equal(t, `{"text":"New order: 700 EUR"}`, testkit.Receive(t, got))

	to, err := NotificationRecipient(list[1].Config)
	require.NoError(t, err)
	require.ErrorIs(t, to.Send(t.Context(), notify.Document{JSON: []byte(`{"text":"all clear","well":true,"alarm":false}`)}), notify.ErrSkipped)
	require.NoError(t, to.Send(t.Context(), notify.Document{JSON: []byte(`{"text":"alarm\nbox","well":false,"alarm":true}`)}))
	require.Contains(t, testkit.Receive(t, got), `{"allowed_mentions":{"parse":[]},"content":"alarm\n`)
}

// limitedService is a mock of a service that loses the messages above its limits. Its clock runs faster than the test's.
type limitedService struct {
	kind.Target
	limits map[time.Duration]int // messages in any period of this length
	speed  float64
	check  func(body []byte) error
	batch  int // events in each request, if there are several

	mu      sync.Mutex
	arrived []time.Time
	faults  []error
	done    chan struct{}
}

const backlog = 500

// slack is a little more than a call may be early, after the dispatcher has been idle.
const slack = 21 * time.Millisecond

func (s *limitedService) Placeholders() (map[string][]string, string) {
	return s.Target.(kind.Templated).Placeholders()
}
func (s *limitedService) Open(kind.Env) (kind.Sender, error) { return s, nil }
func (s *limitedService) Close()                             {}

// requests returns how many the backlog needs.
func (s *limitedService) requests() int { return backlog / max(1, s.batch) }

func (s *limitedService) Send(_ context.Context, e kind.Event) dispatch.Result {
	s.mu.Lock()
	defer s.mu.Unlock()
	for period, most := range s.limits {
		if n := len(s.arrived); n >= most && (time.Since(s.arrived[n-most])+slack).Seconds()*s.speed < period.Seconds() {
			s.faults = append(s.faults, fmt.Errorf("more than %d messages in %v", most, period))
		}
	}
	if err := s.check(e.Body); err != nil {
		s.faults = append(s.faults, fmt.Errorf("%w: %.300s", err, e.Body))
	}
	if s.arrived = append(s.arrived, time.Now()); len(s.arrived) == s.requests() {
		close(s.done)
	}
	return dispatch.Result{Verdict: dispatch.Delivered}
}

// formatCheck returns a check that decodes a body, and asks valid.
func formatCheck[T any](valid func(m T, body []byte) bool) func([]byte) error {
	return func(body []byte) error {
		var m T
		if err := json.Unmarshal(body, &m); err != nil || !valid(m, body) {
			return fmt.Errorf("the service refuses this message, or shows markup (%v)", err)
		}
		return nil
	}
}

type textElement struct{ Type, Text string }

// services has the published limits and formats, by the name of the recipe's target.
func services() map[string]*limitedService {
	return map[string]*limitedService{
		"slack": {limits: map[time.Duration]int{time.Second: 1}, check: formatCheck(func(m struct {
			Text   string
			Blocks []struct{ Text textElement }
		}, _ []byte) bool {
			shown := m.Blocks[0].Text
			return !strings.ContainsAny(m.Text, "<>") && shown.Type == "plain_text" && strings.Contains(shown.Text, markup) && len([]rune(shown.Text)) <= 3000
		})},
		"discord": {limits: map[time.Duration]int{time.Minute: 30, 2 * time.Second: 5}, check: formatCheck(func(m struct {
			Content string
			Allowed struct{ Parse []string } `json:"allowed_mentions"`
		}, _ []byte) bool {
			inBlock := regexp.MustCompile("^```\n[^`]*pay here[^`]*\n```$").MatchString(m.Content)
			return inBlock && len(utf16.Encode([]rune(m.Content))) <= 2000 && m.Allowed.Parse != nil && len(m.Allowed.Parse) == 0
		})},
		"teams": {limits: map[time.Duration]int{5 * time.Minute: 25}, check: formatCheck(func(m struct {
			Attachments []struct {
				Content struct {
					Body []struct{ Inlines []textElement }
				}
			}
		}, body []byte) bool {
			run := m.Attachments[0].Content.Body[0].Inlines[0]
			return run.Type == "TextRun" && strings.Contains(run.Text, markup) && len(body) <= 28_000
		})},
		"ntfy": {limits: map[time.Duration]int{24 * time.Hour: 250, 5 * time.Minute: 60}, check: func(body []byte) error {
			if len(body) > 4096 || regexp.MustCompile(`://|www\.`).Match(body) || !strings.Contains(string(body), "pay here") {
				return fmt.Errorf("this is an attachment, or has a link")
			}
			return nil
		}},
		// A subscriber that handles 100 messages a second, and an API that takes 10.
		"cloud":   {limits: map[time.Duration]int{time.Second: 100}, check: formatCheck(func(m struct{ Type string }, _ []byte) bool { return m.Type != "" })},
		"home":    {limits: map[time.Duration]int{time.Second: 100}, check: formatCheck(func(stock int, _ []byte) bool { return stock == 7 })},
		"users":   {limits: map[time.Duration]int{time.Second: 10}, check: formatCheck(func(m struct{ Name string }, _ []byte) bool { return m.Name == "a" })},
		"records": {limits: map[time.Duration]int{time.Second: 5}, batch: 10, check: formatCheck(func(m struct{ Records []any }, _ []byte) bool { return len(m.Records) == 10 })},
	}
}

// TestRecipesSurviveABacklog runs each recipe with the real dispatcher, under a fake clock.
func TestRecipesSurviveABacklog(t *testing.T) {
	testkit.OnlyWhole(t)
	all := services()
	list := examples(t, "recipes.md", "http://127.0.0.1")
	list = slices.DeleteFunc(list, func(c *Config) bool { return c.Targets[0].Rate.PerSecond == 0 }) // those have their own tests
	require.Len(t, list, len(all))
	for _, c := range list {
		spec := c.Targets[0]
		if m, ok := spec.To.(*mqtt.MQTT); ok {
			require.Equal(t, spec.Name == "home", m.Retain)
		}
		synctest.Test(t, func(t *testing.T) {
			const rate = 1
			s := all[spec.Name]
			s.Target, s.speed, s.done = spec.To, rate/spec.Rate.PerSecond, make(chan struct{})
			spec.To, spec.Rate.PerSecond, spec.Start = s, rate, consumer.Beginning
			eventType := map[string]string{"users": "users.updated"}[spec.Name]
			if eventType == "" {
				eventType = "StockChanged"
			}
			n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), NoBroker: true, Synchronous: "NORMAL", Logger: new(testkit.Lines).Logger()})
			require.NoError(t, err)
			defer n.Close()
			require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) (err error) {
				for i := 0; i < backlog && err == nil; i++ {
					long := strings.Repeat("😀", i/(backlog-1)*10_000)
					_, err = n.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint(i % 400), Type: eventType,
						Data: map[string]any{"customer": markup + long, "sku": "A-17", "stock": 7, "after": map[string]string{"name": "a"}}})
				}
				return err
			}))
			set := deliver.NewSet(n.Engine(), t.TempDir())
			defer set.Close()
			_, err = set.Apply(t.Context(), []deliver.Spec{spec})
			require.NoError(t, err)
			ctx, stop := context.WithCancel(t.Context())
			ended := make(chan error)
			go func() { ended <- n.Run(ctx) }()
			select {
			case <-s.done:
			case <-time.After(2 * backlog / rate * time.Second):
			}
			stop()
			require.NoError(t, <-ended)
			require.Len(t, s.arrived, s.requests(), spec.Name)
			require.Empty(t, s.faults[:min(3, len(s.faults))], spec.Name)
		})
	}
}

// usersAPI keeps users with unique names, behind a proxy that may have lost its route.
type usersAPI struct {
	mu     sync.Mutex
	users  map[string]string // bodies by path
	absent string            // if it is set, the body of the proxy's 404 for every request
}

func (a *usersAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	body, _ := io.ReadAll(r.Body)
	var user struct {
		ID   int
		Name string
	}
	_ = json.Unmarshal(body, &user)
	path := r.URL.Path
	creates := r.Method == http.MethodPost && path == "/v1/users" && len(r.Header.Get("Idempotency-Key")) == 26
	if creates {
		path = fmt.Sprint(path, "/", user.ID)
	}
	_, has := a.users[path]
	switch {
	case a.absent != "":
		http.Error(w, a.absent, http.StatusNotFound)
	case creates && has:
		http.Error(w, `{"error":"id exists"}`, http.StatusConflict)
	case creates && strings.Contains(fmt.Sprint(a.users), `"name":"`+user.Name+`"`):
		http.Error(w, `{"error":"name is taken"}`, http.StatusConflict)
	case creates, r.Method == http.MethodPut && has:
		a.users[path] = string(body)
	case r.Method == http.MethodDelete && has && len(body) == 0:
		delete(a.users, path)
	default:
		http.Error(w, `{"error":"no such user"}`, http.StatusNotFound)
	}
}

// tableRecipe returns a function that changes the table of a target's recipe, and makes one pass.
func tableRecipe(t *testing.T, target string, api http.Handler) (pass func(change string) (ok bool)) {
	server := httptest.NewServer(api)
	t.Cleanup(server.Close)
	list := examples(t, "recipes.md", server.URL)
	c := list[slices.IndexFunc(list, func(c *Config) bool { return c.Targets[0].Name == target })]
	c.Targets[0].Rate.PerSecond = 0
	c.Targets[0].BackoffMin = time.Millisecond
	c.Targets[0].BackoffMax = time.Millisecond
	db, err := sql.Open("sqlite", c.Databases[0])
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return func(change string) bool {
		_, err = db.Exec(change)
		require.NoError(t, err)
		r, err := Open(t.Context(), c, Options{Once: true, Logger: new(testkit.Lines).Logger()})
		require.NoError(t, err)
		summary, err := r.Once(t.Context())
		require.NoError(t, errors.Join(err, r.Close()))
		return summary.OK()
	}
}

const usersTable = `CREATE TABLE users (id INTEGER PRIMARY KEY, name, team); INSERT INTO users VALUES `

// TestRecipeFollowsATable: the API ends with the table's rows, although it had one of them before,
// and has lost another.
func TestRecipeFollowsATable(t *testing.T) {
	api := &usersAPI{users: map[string]string{"/v1/users/4": `{"id":4,"name":"d","team":"y"}`}}
	pass := tableRecipe(t, "users", api)
	require.True(t, pass(usersTable+`(1, 'a', 'x'), (2, 'b', 'x'), (3, 'c', 'y'), (4, 'd', 'y'), (5, 'e', 'y')`))
	delete(api.users, "/v1/users/3")
	require.True(t, pass(`UPDATE users SET team = 'z' WHERE id = 1; DELETE FROM users WHERE id IN (2, 3); INSERT INTO users VALUES (6, 'f', 'x')`))
	require.Equal(t, map[string]string{"/v1/users/1": `{"id":1,"name":"a","team":"z"}`, "/v1/users/4": `{"id":4,"name":"d","team":"y"}`, "/v1/users/5": `{"id":5,"name":"e","team":"y"}`,
		"/v1/users/6": `{"id":6,"name":"f","team":"x"}`}, api.users)
}

// TestRecipeTrustsOnlyTheAPI: neither a proxy's 404 nor a 409 about another user's name finishes an event.
func TestRecipeTrustsOnlyTheAPI(t *testing.T) {
	testkit.OnlyWhole(t)
	for _, page := range testkit.Sample([]string{"404 page not found", "<h1>Not Found</h1>", `{"message":"no route"}`, `{"error":"Not Found"}`, `[]`}) {
		api := &usersAPI{users: map[string]string{"/v1/users/9": `{"name":"b"}`}}
		pass := tableRecipe(t, "users", api)
		require.False(t, pass(usersTable+`(1, 'a', 'x'), (2, 'b', 'x')`))
		api.absent = page
		require.False(t, pass(`DELETE FROM users WHERE id = 1`))
		api.absent = ""
		delete(api.users, "/v1/users/9")
		require.True(t, pass(`SELECT 1`))
		require.Equal(t, map[string]string{"/v1/users/2": `{"id":2,"name":"b","team":"x"}`}, api.users, page)
	}
}

// TestSearchRecipeFollowsATable: the index ends with the table's rows, in few requests.
func TestSearchRecipeFollowsATable(t *testing.T) {
	testkit.OnlyWhole(t)
	var mu sync.Mutex
	index, requests := map[int]string{}, 0
	pass := tableRecipe(t, "index", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		requests++
		var ids []int
		var documents []struct {
			ID   int
			Name string
		}
		into := map[string]any{"/indexes/products/documents": &documents, "/indexes/products/documents/delete-batch": &ids}[r.URL.Path]
		if json.NewDecoder(r.Body).Decode(into) != nil {
			w.WriteHeader(http.StatusBadRequest)
		}
		for _, id := range ids {
			delete(index, id)
		}
		for _, d := range documents {
			index[d.ID] = d.Name
		}
	}))
	require.True(t, pass(`CREATE TABLE products (id INTEGER PRIMARY KEY, name, price);
		WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300) INSERT INTO products SELECT i, 'old', 1 FROM n`))
	require.True(t, pass(`DELETE FROM products WHERE id BETWEEN 101 AND 150; UPDATE products SET name = 'new' WHERE id > 100; INSERT INTO products VALUES (301, 'added', 1)`))
	require.Len(t, index, 251)
	require.Equal(t, []string{"old", "", "", "new", "added"}, []string{index[100], index[101], index[150], index[151], index[301]})
	require.Less(t, requests, 12)
}

// bulkAPI stores documents by their ids. It is overloaded at its first request, and refuses one order.
type bulkAPI struct {
	mu       sync.Mutex
	requests int
	stored   map[string]bool
}

func (b *bulkAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.requests++
	var items []any
	hasErrors := false
	lines := json.NewDecoder(r.Body)
	for lines.More() {
		var action struct{ Index map[string]string }
		var document map[string]any
		if errors.Join(lines.Decode(&action), lines.Decode(&document)) != nil {
			w.WriteHeader(http.StatusBadRequest)
			return
		}
		status := http.StatusCreated
		switch {
		case b.requests == 1:
			status = http.StatusTooManyRequests
		case document["aggregate_id"] == "7":
			status = http.StatusBadRequest
		default:
			b.stored[action.Index["_id"]] = true
		}
		hasErrors = hasErrors || status != http.StatusCreated
		items = append(items, map[string]any{"index": map[string]int{"status": status}})
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"errors": hasErrors, "items": items})
}

// TestBulkRecipeSurvivesABacklog: only the invalid event is dead, and all others arrive in few requests.
func TestBulkRecipeSurvivesABacklog(t *testing.T) {
	testkit.OnlyWhole(t)
	api := &bulkAPI{stored: map[string]bool{}}
	server := httptest.NewServer(api)
	defer server.Close()
	list := examples(t, "recipes.md", server.URL)
	spec := list[slices.IndexFunc(list, func(c *Config) bool { return c.Targets[0].Name == "search" })].Targets[0]
	spec.Start = consumer.Beginning
	spec.BackoffMin = 10 * time.Millisecond

	n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), NoBroker: true, Synchronous: "NORMAL", Logger: new(testkit.Lines).Logger()})
	require.NoError(t, err)
	defer n.Close()
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) (err error) {
		for i := 0; i < backlog && err == nil; i++ {
			_, err = n.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint(i), Type: "OrderPlaced", Data: i})
		}
		return err
	}))
	set := deliver.NewSet(n.Engine(), t.TempDir())
	defer set.Close()
	_, err = set.Apply(t.Context(), []deliver.Spec{spec})
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	require.Eventually(t, func() bool {
		var dead int
		err := n.Store().Reader().QueryRow(`SELECT count(*) FROM outlog_parked WHERE state = 'dead'`).Scan(&dead)
		api.mu.Lock()
		defer api.mu.Unlock()
		return err == nil && dead == 1 && len(api.stored) == backlog-1
	}, testkit.Limit, 10*time.Millisecond)
	stop()
	require.NoError(t, testkit.Receive(t, ended))
	require.Less(t, api.requests, backlog/5)
}
