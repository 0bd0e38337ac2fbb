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

// scrapeTimeout limits the database reads of a scrape. Prometheus gives up after ten seconds.
const scrapeTime = 5 * time.Second

// metric describes one metric and the source of its values.
type metric struct {
	name   string
	kind   string // It is "counter", "gauge" or "histogram".
	labels []string
	help   string
	read   func(s *snapshot, add adder)
}

// emitFunc reports one sample of a counter or gauge. Histograms use snapshot.emitHistogram.
type adder func(value float64, labels ...string)

// metricsHandler serves GET /metrics for n. It keeps no counters of its own. Each scrape reads the
// database, and the Status and Stats of the node's parts. So metrics cost nothing between scrapes,
// and a scrape takes no lock that a writer waits for (TestScrape).
//
// If the database cannot be read, the response has outlog_database_readable 0, and the metrics that
// need no database.
func metricsHandler(n *node.Node) http.Handler {
	r := prometheus.NewRegistry()
	c := newCollector(n)
	r.MustRegister(c)

	// TimeoutHandler buffers the response, and sends it after the inner handler has returned. So a
	// client that reads slowly does not count towards MaxRequestsInFlight.
	gather := promhttp.HandlerFor(r, promhttp.HandlerOpts{MaxRequestsInFlight: 2})
	scrape := http.TimeoutHandler(gather, 2*scrapeTime, "collecting the metrics timed out")

	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if service := console.ServiceOf(req.Context()); service != nil {
			c.service.Store(&service)
		}
		scrape.ServeHTTP(w, req)
	})
}

// collector is the prometheus.Collector for a node.
type collector struct {
	node  *node.Node
	descs []*prometheus.Desc // It has the same order as allMetrics.

	// service is only set in `outlog run`. The handler copies it from the request's context,
	// because Collect gets no context.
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

	kinds := map[string]prometheus.ValueType{
		"counter": prometheus.CounterValue,
		"gauge":   prometheus.GaugeValue,
	}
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
