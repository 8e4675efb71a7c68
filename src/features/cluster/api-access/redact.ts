// What a role below operator sees of an answer. A stack's variables can be in any text of its definition, in a program's output, and in
// any message that quotes one of those. So a text is hidden unless its field is listed here. Numbers and truth values always stay.

type Fields = Readonly<Record<string, unknown>>;

const HIDDEN = '(hidden)';
const words = (text: string): ReadonlySet<string> => new Set(text.split(/\s+/));

/** Answers about the caller's own account, the CA, and runs of code, which have nothing of a task. */
export const UNFILTERED_ROUTES = words(
  `/v1/session /v1/session/second-factor /v1/session/second-factor/secret /v1/sign-in-links /v1/sign-in-codes /v1/download-links
  /v1/devices /v1/ca /v1/domains/ca /v1/code /v1/code/:id /v1/code/:id/cancel`,
);

/** Names, ids, images and addresses. */
const NAMES = `active address addresses after aliases announced architecture attempt awaitedCopies backup backups caretaker catchingUp
  chain closed clusterId containerName copyOf cutOff dataOwner dataSets detached deviceHost dialledBy digest dockerOn dockerVolume driver
  endpoint endpoints entity envFiles epochId fingerprint floatingAddress from generation group handle handler handler_ID holders host
  hostFingerprint hostIp hostname id image imageMissingOn ingress inSync internal items job lan lastJob lastOn legoImage live machine
  machines master masterName member members name names networks newerImage node node_ID nodeId nodeName nodes only onlyHistoryOf
  otherUsers outgoing parameters peer port ports previousNode primary publishedOn publishOn range ref reference registry relay release
  removed replacedBy replacement repoDigest repository running runs runsOn runsWith seed seenBy self separates server service session session_ID set
  silent site stack stacks strategy submission subnet successor task taskId taskIds tasks to trustedProxies unaccounted
  unhealthyDependency unknown unreachable unsaved upload url value variables variant variants version vip volume volumes voters waitingFor
  withoutData yieldsTo`;
/** Words of a fixed set. */
const KEYWORDS = `action affects arch as availability challenge choice cpuset defaultReplication delivery desired event failureAction
  family fault filter health history imageHealthCheck issuer keptFor kind mode notReplicated obstacle onNodeLoss onPartition origin outcome
  overlap phase pinned platform policy presence protocol purpose resolution result role runtime runtimes start state stopSignal
  timeSource timezone transport type verdict via withheld`;
/** Shown only if they are one word, because another answer may have a message under the same name. */
export const SHOWN_WORDS = words(`${NAMES} ${KEYWORDS}`);

/** Paths, and sentences that the program composes from names and measurements alone. */
export const SHOWN_TEXTS = words(
  `access atStake by containerData cron directory entry evidence explanation fields hostPaths ifCancelled keptIn label liveFolder location next
  leftOutDirectories noMajority onlyThere os path paths publicKey source status subject subPath target unprotected what writesWaiting`,
);

/** Their keys are the user's, so a key says nothing about its value. */
export const FREE_FORM_FIELDS = words('annotations env labels options storageOpt sysctls ulimits values');

/** Events whose message is about machines, or has only names and measurements. */
const PLAIN_EVENT =
  /^(node|peer|cluster)\.|^(role|caretaker|slot\.(recovered|restored)|task\.(accepted|stopped|removed)|stack\.(deployed|removed))$/;

const withoutPath = (domain: string): string => domain.replace(/\/.*/s, '');
const unlessOfTarget = (text: string, { target }: Fields): string => (target === undefined ? text : HIDDEN);
const okOrHidden = (text: string): string => (text === 'ok' ? text : HIDDEN);

/** Texts that depend on the object that has them. A key is `FIELD` or `PARENT.FIELD`, and wins over the lists. */
export const FIELD_RULES: Readonly<Record<string, (text: string, owner: Fields) => string>> = {
  message: (text, { type, subject }) => {
    if (typeof type !== 'string' || typeof subject !== 'string') return HIDDEN;
    return PLAIN_EVENT.test(type) ? text : `${subject}: ${type}`;
  },
  'slots.error': (_text, { cause }) => (cause as { kind: string } | undefined)?.kind ?? HIDDEN,
  'decisions.reason': (text, { what }) => (what === 'recovered' || what === 'restored' ? text : HIDDEN),
  // Steps of chains and strategies repeat their events.
  'steps.text': (text, { chain, strategy }) => ((chain ?? strategy) === undefined ? text : HIDDEN),
  // Both may quote a task's error.
  condition: (text, { task }) => (task === undefined ? okOrHidden(text) : text),
  waitsFor: (text, { slot }) => (slot === undefined ? HIDDEN : text),
  // Those of an off-site target may quote a backup's error.
  cause: unlessOfTarget,
  remedy: unlessOfTarget,
  // That of a stack's point has only names, images and the subject of a commit.
  description: (text, { dataAt }) => (dataAt === undefined ? HIDDEN : text),
  // The path of a URL can be a password.
  'check.path': () => HIDDEN,
  'domains.path': () => HIDDEN,
  path: (text, { domain }) => (domain === undefined ? text : HIDDEN),
  domain: withoutPath,
  domains: withoutPath,
};

const isShown = (field: string, text: string): boolean =>
  SHOWN_TEXTS.has(field) || (SHOWN_WORDS.has(field) && !/\s/.test(text));

/** Variables keep their names. A machine's labels are not a task's. */
function filterFreeForm(field: string, value: object, owner: Fields): object {
  if (field === 'env') return Object.fromEntries(Object.keys(value).map((name) => [name, HIDDEN]));
  return field === 'labels' && 'availability' in owner ? value : {};
}

function filter(value: unknown, field: string, parent: string, owner: Fields): unknown {
  if (typeof value === 'string') {
    if (value === '') return value;
    const key = [`${parent}.${field}`, field].find((one) => Object.hasOwn(FIELD_RULES, one));
    return FIELD_RULES[key ?? '']?.(value, owner) ?? (isShown(field, value) ? value : HIDDEN);
  }
  if (typeof value !== 'object' || value === null) return value;
  if (Array.isArray(value)) return value.map((item) => filter(item, field, parent, owner));
  if (FREE_FORM_FIELDS.has(field)) return filterFreeForm(field, value, owner);
  return Object.fromEntries(Object.entries(value).map(([key, one]) => [key, filter(one, key, field, value as Fields)]));
}

/** Returns a copy of the same shape. An empty text stays empty. */
export const redact = <T>(answer: T): T => filter(answer, '', '', {}) as T;
