import { useState } from 'preact/hooks';
import type { RunView } from '../../features/code/schemas.ts';
import { Choice, Field, Form, textOf } from '../components/forms.tsx';
import { Card, Heading } from '../components/layout.tsx';
import { call } from '../state/api.ts';
import { navigate } from '../state/router.ts';

const MAX_UPLOAD_MIB = 8;
const PRESETS = {
  C: { file: 'main.c', compile: 'gcc -O2 *.c -lm', execute: './a.out' },
  'C++': { file: 'main.cpp', compile: 'g++ -O2 *.cpp', execute: './a.out' },
  Java: { file: 'Main.java', compile: 'javac *.java', execute: 'java Main' },
  Python: { file: 'main.py', compile: '', execute: 'python3 main.py' },
  Shell: { file: 'main.sh', compile: '', execute: 'sh main.sh' },
};
type Language = keyof typeof PRESETS;

async function readUpload(file: FormDataEntryValue | null): Promise<{ name: string; base64: string } | undefined> {
  if (!(file instanceof File) || file.name === '') return undefined;
  if (file.size > MAX_UPLOAD_MIB * 2 ** 20) throw new Error(`${file.name} exceeds the limit of ${MAX_UPLOAD_MIB} MiB.`);
  const url = await new Promise<string>((resolve, reject) => {
    const reader = new FileReader();
    reader.onload = () => resolve(String(reader.result));
    reader.onerror = () => reject(reader.error);
    reader.readAsDataURL(file);
  });
  return { name: file.name, base64: url.split(',')[1] ?? '' };
}

async function submit(form: FormData): Promise<void> {
  const text = (name: string) => textOf(form, name) || undefined;
  const [upload, data] = await Promise.all([readUpload(form.get('upload')), readUpload(form.get('data'))]);
  if (!upload === !text('source')) throw new Error('Either paste source code or upload a file.');
  const { id } = await call<RunView>('POST', '/v1/code', {
    source:
      upload && /\.zip$/i.test(upload.name)
        ? { base64: upload.base64 }
        : (upload ?? { name: text('file'), text: form.get('source') }),
    compile: text('compile') && { command: text('compile') },
    execute: { command: text('execute'), timeout: text('timeout'), memory: text('memory') },
    stdin: form.get('stdin') ? { text: form.get('stdin') } : undefined,
    data: data && { base64: data.base64 },
    image: text('image'),
    user: text('user'),
  });
  navigate('code', id);
}

export function NewRun() {
  const [language, setLanguage] = useState<Language>('C');
  const preset = PRESETS[language];
  return (
    <>
      <Heading title="New run" />
      <Card
        title="Program"
        actions={
          <Choice
            label="Language"
            value={language}
            onChange={(value) => setLanguage(value as Language)}
            options={Object.keys(PRESETS)}
          />
        }
      >
        <Form label="Run" onSubmit={submit}>
          <Field label="Source code" name="source" rows={12} />
          <div class="fields" key={language}>
            <Field label="File name" name="file" initial={preset.file} required />
            <Field label="Compile command" name="compile" initial={preset.compile} />
            <Field label="Run command" name="execute" initial={preset.execute} required />
          </div>
          <Field label="Standard input" name="stdin" rows={2} />
          <div class="fields">
            <Field label="Upload" name="upload" type="file" hint="A file or a zip, instead of pasted code" />
            <Field label="Data" name="data" type="file" hint="A zip of files that the program reads" />
            <Field label="Image" name="image" hint="Such as gcc:14. Empty uses the machine's tools." />
            <Field label="Time limit" name="timeout" initial="10s" />
            <Field label="Memory limit" name="memory" initial="256m" />
            <Field label="User" name="user" hint="A label to search by" />
          </div>
        </Form>
      </Card>
    </>
  );
}
