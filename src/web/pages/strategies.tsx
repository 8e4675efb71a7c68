export const Strategies = () => null;
export const Strategy = (_props: { name: string; rest: string[] }) => null;
