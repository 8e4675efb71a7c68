import { type Static, Type } from 'typebox';
import { Closed } from '#model/record-schemas.ts';
import {
  TEST_STACK_LIMITS,
  CheckRequest,
  CheckResult,
  CheckSchedule,
  type FailureLog,
  PortNumber as Port,
  Purpose,
} from './model.ts';

// The bodies and answers of the routes in service/routes.ts.

const Time = Type.Number({ description: 'epoch ms' });
const optionalTimeout = Type.Partial(Type.Pick(CheckRequest, ['waitTimeoutMs'])).properties;

/** `POST /copies/:name/links`. `port` is the container's. */
export const ServicePort = Closed({ service: Type.String({ maxLength: 63 }), port: Port });
export const TestStackLink = Type.Object({ url: Type.String({ description: 'works once, within 5 minutes' }) });
export type TestStackLink = Static<typeof TestStackLink>;

/** `POST /stacks/:name/copies`, which answers with a `TestStackView` once the test stack is recorded. */
export const TestStackRequest = Closed({
  ...Type.Omit(CheckRequest, ['waitTimeoutMs']).properties,
  lifetimeMs: Type.Optional(
    Type.Integer({ minimum: 1000, maximum: TEST_STACK_LIMITS.lifetimeMs, description: 'it ends after this time' }),
  ),
  publish: Type.Optional(
    Type.Array(
      Closed({
        ...ServicePort.properties,
        host: Type.Optional(Port),
        hostIp: Type.Optional(
          Type.Union([Type.String({ format: 'ipv4' }), Type.String({ format: 'ipv6', maxLength: 45 })], {
            description: "of this peer's machine; the default is 127.0.0.1",
          }),
        ),
      }),
      {
        maxItems: TEST_STACK_LIMITS.ports,
        description: 'further ports of its containers to open',
      },
    ),
  ),
});
export type TestStackRequest = Static<typeof TestStackRequest>;

/** `GET /copies/:name`, and an item of `GET /copies`. `DELETE /copies/:name` ends a test stack. */
export const TestStackView = Type.Object({
  name: Type.String({ description: 'its own stack name' }),
  stack: Type.String({ description: 'the real stack' }),
  purpose: Purpose,
  node: Type.String({ description: "its machine's name" }),
  startedOn: Type.Optional(
    Type.Object(
      { name: Type.String(), address: Type.String() },
      { description: 'the only machine that has its ports' },
    ),
  ),
  state: Type.Enum(['starting', 'healthy', 'failed']),
  problem: Type.String({ description: 'what it waits for, or what has failed' }),
  createdAt: Time,
  expiresAt: Time,
  backups: Type.Array(
    Type.Object({ set: Type.String(), id: Type.String(), at: Time, target: Type.Optional(Type.String()) }),
  ),
  ports: Type.Array(
    Type.Object({
      service: Type.String(),
      container: Port,
      host: Port,
      address: Type.String({ description: 'at which it answers on the machine where the test stack was started' }),
      isLocal: Type.Boolean({ description: 'the address is a loopback address' }),
    }),
  ),
  notes: Type.Array(Type.String(), { description: 'how it differs from the real stack' }),
});
export type TestStackView = Static<typeof TestStackView>;

/** `POST /stacks/:name/checks`, which answers with a `ChecksView`. `DELETE` there cancels the check. */
export const CheckBody = Closed({ ...CheckRequest.properties, ...optionalTimeout });
export type CheckBody = Static<typeof CheckBody>;

/** `PUT /stacks/:name/checks/schedule`. `DELETE` there removes the schedule. */
export const ScheduleBody = Closed({
  ...Type.Partial(Type.Omit(CheckSchedule, ['nextAt'])).properties,
  cron: CheckSchedule.properties.cron,
});
export type ScheduleBody = Static<typeof ScheduleBody>;

/** `GET /stacks/:name/checks`. */
export const ChecksView = Type.Object({
  stack: Type.String(),
  items: Type.Array(CheckResult, { description: 'newest first' }),
  passed: Type.Optional(Type.Object(CheckResult.properties, { description: 'the last pass with the newest backups' })),
  pending: Type.Optional(Type.Object({ id: Type.Number(), progress: Type.String() })),
  schedule: Type.Optional(CheckSchedule),
});
export type ChecksView = Static<typeof ChecksView>;

/** An item of `GET /stacks/:name/checks/logs`, oldest first. */
export type FailureLogView = Static<typeof FailureLog>;

/** An item of `POST /tasks/:task/backup-gaps`. */
export const Gap = Type.Object({
  service: Type.String(),
  path: Type.String({ description: 'as the service sees it' }),
  problem: Type.String({ description: 'continues a sentence that begins with the path' }),
  next: Type.String(),
});
export type Gap = Static<typeof Gap>;
