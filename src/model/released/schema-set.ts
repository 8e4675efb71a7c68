type Schemas = Readonly<Record<string, object>>;

/** What peers of one records version agree on, as plain JSON Schema. */
export interface SchemaSet {
  /** The kernel's commands, by type. */
  readonly commands: Schemas;
  /** The bodies of `feature` commands, by name. */
  readonly featureCommands: Schemas;
  /** By key prefix. */
  readonly records: Schemas;
  /** By `CHANNEL/TYPE` or `gossip/TOPIC`. */
  readonly messages: Schemas;
}
