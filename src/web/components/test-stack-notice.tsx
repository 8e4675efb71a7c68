import { Link, Notice } from './layout.tsx';

export const TestStackNotice = ({ of }: { of: string }) => (
  <Notice>
    <strong>
      This is a test stack of <Link to="stacks" name={of} />.
    </strong>{' '}
    It has no backups, and whatever is changed in it is deleted when it ends.
  </Notice>
);
