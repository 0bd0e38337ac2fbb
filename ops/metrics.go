package ops

import (
	"context"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"outlog/internal/admin/console"
	"outlog/internal/base/observe"
	"outlog/node"
)

// scrapeTime bounds the reads of a scrape; Prometheus gives up after ten seconds.
const scrapeTime = 5 * time.Second

// metric describes one metric and the source of its values.
type metric struct {
	name   string
	kind   string // counter, gauge or histogram
	labels []string
	help   string
	read   func(s *snapshot, add adder)
}

// adder takes one value with its labels.
type adder func(value float64, labels ...string)

// metricsHandler answers GET /metrics for n. Nothing is counted here: the parts of a node
// count for themselves (their Status and Stats), and a scrape reads that, and the database,
// at that moment. So it costs nothing between scrapes, and takes no lock that a writer
// waits for (TestScrape).
//
// A scrape in which the database could not be read has outlog_database_readable 0, and the
// metrics that need no database. At most two scrapes are computed at a time. A computed scrape
// no longer holds up others, however slowly its client reads.
func metricsHandler(n *node.Node) http.Handler {
	r := prometheus.NewRegistry()
	c := newCollector(n)
	r.MustRegister(c)
	// TimeoutHandler sends the answer after the handler has returned.
	scrape := http.TimeoutHandler(promhttp.HandlerFor(r, promhttp.HandlerOpts{MaxRequestsInFlight: 2}), 2*scrapeTime, "no metrics in time")
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if service := console.ServiceOf(r.Context()); service != nil {
			c.service.Store(&service)
		}
		scrape.ServeHTTP(w, r)
	})
}

// collector reads a node at each scrape.
type collector struct {
	node  *node.Node
	descs []*prometheus.Desc // of table, by index
	// service is that of `outlog run`, which comes with each request. A collector gets no context.
	service atomic.Pointer[console.Service]
}

func newCollector(n *node.Node) *collector {
	c := &collector{node: n}
	for _, m := range table {
		c.descs = append(c.descs, prometheus.NewDesc(m.name, m.help, m.labels, nil))
	}
	return c
}

func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range c.descs {
		ch <- d
	}
}

func (c *collector) Collect(ch chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), scrapeTime)
	defer cancel()
	s := read(ctx, c.node)
	if service := c.service.Load(); service != nil {
		for _, t := range (*service).Targets() {
			s.skipped[t.Name] = t.Skipped
		}
	}
	kinds := map[string]prometheus.ValueType{"counter": prometheus.CounterValue, "gauge": prometheus.GaugeValue}
	for i, m := range table {
		desc := c.descs[i]
		if m.kind == "histogram" {
			s.histogram = func(h observe.Snapshot, labels ...string) {
				ch <- prometheus.MustNewConstHistogram(desc, h.Count, h.Sum, h.Buckets, labels...)
			}
			m.read(s, nil)
			continue
		}
		m.read(s, func(value float64, labels ...string) {
			ch <- prometheus.MustNewConstMetric(desc, kinds[m.kind], value, labels...)
		})
	}
}
