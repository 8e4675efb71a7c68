export function oneOf<T extends string>(name: string, text: string, choices: readonly T[]): T {
  const choice = choices.find((one) => one === text);
  if (choice === undefined) throw new Error(`--${name} is one of ${choices.join(', ')}, not '${text}'`);
  return choice;
}

export function number(name: string, text: string, least: number, most: number): number {
  const value = Number(text);
  if (!/^\d+$/.test(text) || value < least || value > most)
    throw new Error(`--${name} is a number from ${least} to ${most}, not '${text}'`);
  return value;
}
