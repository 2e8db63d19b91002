states: [created, review, paid, shipped, delivered, cancelled]
initial: created
final: [delivered, cancelled]
retention: 30d
transitions:
  - {from: created, event: PAY, to: review, guard: payload.amount >= ctx.total && ctx.total > 1000}
  - {from: created, event: PAY, to: paid, guard: payload.amount >= ctx.total}
  - {from: review, event: APPROVE, to: paid}
  - {from: paid, event: SHIP, to: shipped}
  - {from: shipped, event: DELIVER, to: delivered}
  - {from: [created, review, paid], event: CANCEL, to: cancelled}
timeouts:
  - {state: created, after: 15m, event: CANCEL}
