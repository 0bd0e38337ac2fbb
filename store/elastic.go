package store

import (
	"context"
	"database/sql/driver"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// basePoolSize is how many connections an elasticPool opens without waiting, and keeps open.
	// Opening one costs far more than a small query, because SQLite must parse the schema.
	basePoolSize = 16

	// maxRunningQueries is the number of running queries at which another connection would not
	// help.
	maxRunningQueries = 4

	// growthInterval is how long a caller waits for a connection before the pool may grow.
	growthInterval = time.Millisecond
)

// elasticPool supplies the connections of DB.Reader. A fixed limit would deadlock callers that
// hold one connection and need a second. Without any limit, a burst of slow queries would use up
// the process's file descriptors. So callers wait while SQLite is busy with other queries, and
// the pool grows while its connections are only being held.
//
// It is a driver.Connector, because database/sql has no such policy. That also leaves
// SetMaxOpenConns to the application.
type elasticPool struct {
	driver.Connector

	runningCalls atomic.Int64  // It counts the connections that are inside a call to SQLite.
	firstWaiter  chan struct{} // a semaphore, held by the caller that gets the next connection
	connReturned chan struct{} // It wakes that caller.

	mu        sync.Mutex
	idle      []*conn
	openCount int
	closed    bool
}

func newElasticPool(c driver.Connector) *elasticPool {
	return &elasticPool{
		Connector:    c,
		firstWaiter:  make(chan struct{}, 1),
		connReturned: make(chan struct{}, 1),
	}
}

// Connect returns an idle connection, or a new one.
func (p *elasticPool) Connect(ctx context.Context) (driver.Conn, error) {
	select {
	case p.firstWaiter <- struct{}{}:
		defer func() { <-p.firstWaiter }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	// The pool is stalled if callers hold all of its connections, but few of them run queries.
	isStalled := false
	for {
		idle, openCount := p.takeIdle()
		if idle != nil {
			return idle, nil
		}
		if openCount < basePoolSize || isStalled {
			return p.grow(ctx)
		}

		select {
		case <-p.connReturned:
		case <-time.After(growthInterval):
			isStalled = p.runningCalls.Load() < maxRunningQueries
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// takeIdle removes an idle connection from the pool, or returns nil if there is none.
func (p *elasticPool) takeIdle() (idle *conn, openCount int) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if last := len(p.idle) - 1; last >= 0 {
		idle = p.idle[last]
		p.idle = p.idle[:last]
	}
	return idle, p.openCount
}

func (p *elasticPool) grow(ctx context.Context) (driver.Conn, error) {
	newConn, err := p.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	newConn.(*conn).pool = p

	p.mu.Lock()
	defer p.mu.Unlock()
	p.openCount++
	return newConn, nil
}

// tryKeep takes a connection that database/sql is closing, and keeps it for reuse if possible. If
// tryKeep returns false, the caller must close the connection.
func (p *elasticPool) tryKeep(conn *conn) (kept bool) {
	isUsable := conn.IsValid() && conn.runningCalls == 0
	p.runningCalls.Add(-int64(conn.runningCalls)) // A call that has panicked is still counted.

	p.mu.Lock()
	defer p.mu.Unlock()
	if !isUsable || p.closed || len(p.idle) >= basePoolSize {
		p.openCount--
		return false
	}

	p.idle = append(p.idle, conn)
	select {
	case p.connReturned <- struct{}{}:
	default:
	}
	return true
}

// Close closes the idle connections. sql.DB.Close calls it.
func (p *elasticPool) Close() (err error) {
	p.mu.Lock()
	idle := p.idle
	p.idle, p.closed = nil, true
	p.mu.Unlock()

	for _, conn := range idle {
		err = errors.Join(err, conn.Close())
	}
	return err
}
